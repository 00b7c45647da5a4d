//! Stalled clients, and their effect on other clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use icefield_cache::{Security, StoreDir};
use icefield_client::{Http, HttpOptions};
use icefield_pki::{certificate_config, public_config};
use tempfile::{TempDir, tempdir};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::serving::{SamplePath, TestServer, cache, certificates, client, directory, noise};

/// Creates a directory with a large path that does not fit into the buffers between server and client, and with a smaller one. Their files
/// are not verified yet, so a thread sends each of them.
fn filled() -> (TempDir, SamplePath, SamplePath) {
    let temp_dir = tempdir().unwrap();
    directory(temp_dir.path(), &StoreDir::default());
    let large = SamplePath::new(1, &noise(1, 24 << 20), &[]);
    let small = SamplePath::new(2, &noise(2, 2 << 20), &[]);
    large.write(temp_dir.path());
    small.write(temp_dir.path());
    (temp_dir, large, small)
}

#[tokio::test]
async fn unresponsive_http2_client_is_disconnected() {
    let [ca, chain, key] = certificates();
    let security = Security::Certificate(certificate_config(&chain, &key).unwrap());
    let mut served = cache(None);
    served.limits.stall_timeout = Duration::from_millis(200);
    let serving = TestServer::secured(served, security).await;
    let config = Arc::new(public_config(&ca).unwrap());
    let stream = TcpStream::connect(serving.url.strip_prefix("https://").unwrap()).await.unwrap();
    let name = "127.0.0.1".try_into().unwrap();
    let mut unresponsive = TlsConnector::from(config).connect(name, stream).await.unwrap();
    assert_eq!(unresponsive.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    // Send the HTTP/2 preface and empty SETTINGS, then never respond.
    unresponsive.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut reported = Vec::new();
    drop(timeout(Duration::from_secs(20), unresponsive.read_to_end(&mut reported)).await.unwrap());
    assert!(!reported.is_empty(), "it was greeted");
}

#[tokio::test]
async fn stalled_stream_holds_no_thread() {
    let (temp_dir, large, small) = filled();
    let [ca, chain, key] = certificates();
    let security = Security::Certificate(certificate_config(&chain, &key).unwrap());
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    served.limits.stall_timeout = Duration::from_secs(2);
    served.limits.reader_threads = 1;
    let serving = TestServer::secured(served, security).await;
    // Each request has its own connection.
    let get = async |path: &SamplePath| {
        let client = Http::new(HttpOptions::default(), Some(public_config(&ca).unwrap())).client();
        client.get(format!("{}/{}", serving.url, path.info.url)).send().await.unwrap()
    };
    // The connection is alive, but nothing reads from the stream.
    let mut stalled = get(&large).await;
    assert_eq!(stalled.version(), reqwest::Version::HTTP_2);
    let response = get(&small).await;
    assert_eq!(response.status(), 200);
    assert!(response.bytes().await.unwrap() == small.file);
    // The server has given up, so the file is incomplete.
    let mut came = 0;
    while let Ok(Some(chunk)) = stalled.chunk().await {
        came += chunk.len();
    }
    assert!(came < large.file.len());
}

#[tokio::test]
async fn requests_queue_while_all_reader_threads_are_busy() {
    let (temp_dir, large, small) = filled();
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    served.limits.reader_threads = 1;
    let serving = TestServer::start(served).await;
    let first = serving.get(&large.info.url).await;
    let url = format!("{}/{}", serving.url, small.info.url);
    let second = tokio::spawn(async move { client().get(url).send().await.unwrap().bytes().await.unwrap() });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!second.is_finished());
    drop(first);
    assert!(second.await.unwrap() == small.file);
}

#[tokio::test]
async fn stalled_client_holds_only_its_own_threads() {
    let (temp_dir, large, small) = filled();
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    served.limits.reader_threads = 4;
    served.limits.stall_timeout = Duration::from_secs(3_600);
    let serving = TestServer::start(served).await;
    let address: SocketAddr = serving.url.strip_prefix("http://").unwrap().parse().unwrap();
    let mut held = Vec::new();
    for _ in 0..8 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let mut stream = socket.connect(address).await.unwrap();
        let request = format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", large.info.url);
        stream.write_all(request.as_bytes()).await.unwrap();
        held.push(stream);
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    let body = timeout(Duration::from_secs(60), serving.body(&small.info.url)).await.expect("it waits for a thread");
    assert!(body.unwrap() == small.file);
}
