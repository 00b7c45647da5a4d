//! Nodes that fetch a closure from each other, as agents do.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use icefield_cache::{
    Cache, Closures, Compression, Directory, FetchOptions, Fetcher, Limits, PathHash, Peers, PublicKey, Source,
    StoreDir,
};
use icefield_client::{Http, HttpOptions};
use parking_lot::Mutex;
use tempfile::{TempDir, tempdir};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::fetching::between;
use crate::serving::{SamplePath, TestServer, cache, client, directory, key, noise};

/// The closure that all these tests fetch.
const CLOSURE: &str = "00000000000000000000000000000009";

fn closure() -> PathHash {
    CLOSURE.parse().unwrap()
}

fn http() -> Http {
    Http::new(HttpOptions::default(), None)
}

/// Returns the fetcher of one node, with its peers and upstreams.
fn fetcher(
    directory: Arc<Directory>,
    name: &str,
    peers: &[&str],
    upstreams: &[&str],
    trusted: &[PublicKey],
) -> Arc<Fetcher> {
    let peers = Peers::new(name, peers.iter().map(|url| Source::peer(*url, http(), closure())));
    let upstreams = upstreams.iter().map(|url| Source::new(*url, http())).collect();
    let options = FetchOptions { max_concurrent: 4, ..FetchOptions::default() };
    Fetcher::new(options, directory, Some(peers), upstreams, trusted.to_vec())
}

/// The fetcher of the closure, once the node fetches it.
#[derive(Debug, Default)]
struct ClosureFetcher(Mutex<Option<Arc<Fetcher>>>);

impl Closures for ClosureFetcher {
    fn fetcher(&self, hash: PathHash) -> BoxFuture<'_, Option<Arc<Fetcher>>> {
        let found = self.0.lock().clone();
        async move { if hash == closure() { found } else { None } }.boxed()
    }
}

/// A node that serves a closure while it is fetching it.
struct Node {
    fetcher: Arc<Fetcher>,
    serving: TestServer,
    _temp_dir: TempDir,
}

impl Node {
    async fn start(name: &str, peers: &[&str], upstreams: &[&str], trusted: &[PublicKey]) -> Self {
        Self::limited(name, peers, upstreams, trusted, Limits::default()).await
    }

    async fn limited(name: &str, peers: &[&str], upstreams: &[&str], trusted: &[PublicKey], limits: Limits) -> Self {
        let temp_dir = tempdir().unwrap();
        let fetcher = fetcher(directory(temp_dir.path(), &StoreDir::default()), name, peers, upstreams, trusted);
        let closures = Arc::new(ClosureFetcher(Mutex::new(Some(Arc::clone(&fetcher)))));
        let serving = TestServer::start(Cache { closures: Some(closures), limits, ..cache(None) }).await;
        Self { fetcher, serving, _temp_dir: temp_dir }
    }

    /// Fetches a path, and returns its NAR.
    async fn get(&self, path: &SamplePath) -> Vec<u8> {
        let info = self.fetcher.fetch(path.hash()).await.unwrap().unwrap();
        assert_eq!((&info.compression, info.file_hash), (&Compression::None, Some(path.info.nar_hash)));
        std::fs::read(self._temp_dir.path().join("nar").join(info.file_name().unwrap())).unwrap()
    }
}

/// Starts a cache with one path. Also returns the path, the trusted keys and the cache's directory.
async fn origin(size: usize) -> (TestServer, SamplePath, Vec<PublicKey>, TempDir) {
    let (secret, trusted) = key();
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, size), &[]).signed(&secret);
    path.write(temp_dir.path());
    (serving, path, trusted, temp_dir)
}

#[tokio::test]
async fn one_node_fetches_upstream_and_the_rest_from_peers() {
    let (origin, path, trusted, _temp_dir) = origin(2 << 20).await;
    let (counted, sent) = between(&origin.url, None).await;
    let first = Node::start("n1", &[], &[&counted], &trusted).await;
    let second = Node::start("n2", &[&first.serving.url], &[&counted], &trusted).await;
    let third = Node::start("n3", &[&second.serving.url, &first.serving.url], &[&counted], &trusted).await;
    // The last node asks first, and the nodes before it start to fetch because of that.
    let (three, two, one) = tokio::join!(third.get(&path), second.get(&path), first.get(&path));
    assert_eq!(icefield_cache::Hash::of(&three), path.info.nar_hash);
    assert!(one == two && two == three);
    assert!(sent.load(Ordering::SeqCst) < path.file.len() as u64 * 3 / 2, "it was got from elsewhere once");
    drop(origin);
    let late = Node::start("n4", &[&third.serving.url], &[&counted], &trusted).await;
    assert!(late.get(&path).await == three, "nobody else is needed any more");

    // A request without this closure gets nothing.
    assert_eq!(first.serving.status(&path.narinfo_name()).await, 404);
    let other = client().get(format!("{}/{}", first.serving.url, path.narinfo_name()));
    let other = other.header("icefield-closure", "00000000000000000000000000000008").send().await.unwrap();
    assert_eq!(other.status(), 404);
}

/// Starts a fake peer that responds with what `response` returns for the request line. On `None` it hangs and keeps the connection open.
pub(crate) async fn fake_peer(response: impl Fn(&str) -> Option<Vec<u8>> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let response = Arc::new(response);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response = Arc::clone(&response);
            tokio::spawn(async move {
                let mut asked = vec![0; 4096];
                let read = stream.read(&mut asked).await.unwrap_or(0);
                let line = String::from_utf8_lossy(&asked[..read]).lines().next().unwrap_or_default().to_owned();
                match response(&line) {
                    Some(body) => {
                        let head =
                            format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
                        drop(stream.write_all(head.as_bytes()).await);
                        drop(stream.write_all(&body).await);
                        drop(stream.shutdown().await);
                    }
                    None => std::future::pending().await,
                }
            });
        }
    });
    url
}

#[tokio::test]
async fn malicious_peer_is_skipped_and_reported() {
    let (origin, path, trusted, _temp_dir) = origin(300_000).await;
    let narinfo = path.info.to_string();
    let mut file = path.file.clone();
    let middle = file.len() / 2;
    file[middle] ^= 1;
    let corrupt = fake_peer(move |line| {
        Some(if line.contains(".narinfo") { narinfo.clone().into_bytes() } else { file.clone() })
    });
    let mut unsigned = path.clone();
    unsigned.info.signatures.clear();
    let unsigned = fake_peer(move |_| Some(unsigned.info.to_string().into_bytes())).await;
    let node = Node::start("n1", &[&unsigned, &corrupt.await], &[&origin.url], &trusted).await;
    assert_eq!(icefield_cache::Hash::of(&node.get(&path).await), path.info.nar_hash);
    let source_errors = node.fetcher.source_errors();
    let [first, second] = &source_errors[..] else { panic!("{source_errors:?}") };
    assert!(first.contains(&unsigned) && first.contains("not signed by a trusted key"), "{first}");
    assert!(second.contains(path.info.path.as_str()), "{second}");
    assert!(node.fetcher.source_errors().is_empty(), "told once");
}

#[tokio::test]
async fn unresponsive_peer_is_skipped() {
    let (origin, path, trusted, _temp_dir) = origin(300_000).await;
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let unresponsive = fake_peer(move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
        None
    })
    .await;
    let narinfo = path.info.to_string();
    let half = fake_peer(move |line| line.contains(".narinfo").then(|| narinfo.clone().into_bytes())).await;
    let node = Node::start("n1", &[&unresponsive, &half], &[&origin.url], &trusted).await;
    assert_eq!(icefield_cache::Hash::of(&node.get(&path).await), path.info.nar_hash);
    // The unresponsive peer is skipped for the next path.
    let other = SamplePath::new(2, b"x", &[]);
    let before = requests.load(Ordering::SeqCst);
    assert!(node.fetcher.fetch(other.hash()).await.unwrap().is_none());
    assert_eq!(requests.load(Ordering::SeqCst), before);
}

#[tokio::test]
async fn busy_peer_is_retried_without_failover() {
    let (origin, path, trusted, _temp_dir) = origin(8 << 20).await;
    let limits = Limits { nar_transfers: 1, ..Limits::default() };
    let first = Node::limited("n1", &[], &[&origin.url], &trusted, limits).await;
    first.get(&path).await;
    // A client that reads slowly.
    let url = format!("{}/nar/{}.nar?hash={}", first.serving.url, path.info.nar_hash.base32(), path.hash());
    let slow = client().get(&url).header("icefield-closure", CLOSURE).send().await.unwrap();
    assert_eq!(slow.status(), 200);
    let busy = client().get(&url).header("icefield-closure", CLOSURE).send().await.unwrap();
    assert_eq!((busy.status().as_u16(), busy.headers()["retry-after"].to_str().unwrap()), (503, "1"));
    let (counted, sent) = between(&origin.url, None).await;
    let second = Node::start("n2", &[&first.serving.url], &[&counted], &trusted).await;
    let fetching = tokio::spawn(async move { second.get(&path).await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!fetching.is_finished());
    drop(slow);
    fetching.await.unwrap();
    assert_eq!(sent.load(Ordering::SeqCst), 0, "it did not go elsewhere");
}
