use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use icefield_cache::{Compression, Directory, FetchError, FetchOptions, Fetcher, PublicKey, Source, StoreDir};
use icefield_client::{Http, HttpOptions};
use tempfile::tempdir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::exchanging::fake_peer;
use crate::serving::{SamplePath, TestServer, directory, fetching, key, noise};

fn source(url: &str) -> Source {
    Source::new(url, Http::new(HttpOptions::default(), None))
}

fn fetcher(temp_dir: &Path, upstreams: &[&str], trusted: &[PublicKey]) -> (Arc<Directory>, Arc<Fetcher>) {
    let directory = directory(temp_dir, &StoreDir::default());
    let upstreams = upstreams.iter().map(|url| source(url)).collect();
    (Arc::clone(&directory), Fetcher::new(FetchOptions::default(), directory, None, upstreams, trusted.to_vec()))
}

/// Starts a proxy between a cache and its clients. It counts the bytes that the cache sends, and once cuts the
/// connection after `cut_after` bytes.
pub(crate) async fn between(url: &str, cut_after: Option<u64>) -> (String, Arc<AtomicU64>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = format!("http://{}", listener.local_addr().unwrap());
    let address = url.strip_prefix("http://").unwrap().to_owned();
    let sent = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&sent);
    tokio::spawn(async move {
        let left = Arc::new(AtomicU64::new(cut_after.unwrap_or(u64::MAX)));
        while let Ok((client, _)) = listener.accept().await {
            let address = address.clone();
            let counted = Arc::clone(&counted);
            let left = Arc::clone(&left);
            tokio::spawn(async move {
                let Ok(server) = TcpStream::connect(address).await else { return };
                let (mut from_client, mut to_client) = client.into_split();
                let (mut from_server, mut to_server) = server.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
                let mut chunk = vec![0; 8192];
                while let Ok(read) = from_server.read(&mut chunk).await {
                    if read == 0 || left.load(Ordering::SeqCst) < read as u64 {
                        left.store(u64::MAX, Ordering::SeqCst);
                        return;
                    }
                    if left.load(Ordering::SeqCst) != u64::MAX {
                        left.fetch_sub(read as u64, Ordering::SeqCst);
                    }
                    counted.fetch_add(read as u64, Ordering::SeqCst);
                    if to_client.write_all(&chunk[..read]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    (own, sent)
}

#[tokio::test]
async fn upstream_paths_are_proxied_and_cached() {
    let origin_dir = tempdir().unwrap();
    let temp_dir = tempdir().unwrap();
    let (secret, trusted) = key();
    let origin = TestServer::directory(origin_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, 2 << 20), &[]).signed(&secret);
    path.write(origin_dir.path());
    let (directory, fetcher) = fetcher(temp_dir.path(), &[&origin.url], &trusted);
    let serving = TestServer::start(fetching(Arc::clone(&directory), fetcher)).await;
    let info = serving.narinfo(path.hash()).await.unwrap();
    assert_eq!(info.url, format!("nar/{}.nar?hash={}", path.info.nar_hash.base32(), path.hash()));
    assert!(info.is_signed_by(&trusted));
    assert_eq!(serving.body(&info.url).await.unwrap(), path.nar);
    drop(origin);
    let kept = serving.narinfo(path.hash()).await.unwrap();
    assert!(kept.is_signed_by(&trusted));
    assert_eq!(serving.body(&kept.url).await.unwrap(), path.nar);
    let missing = SamplePath::new(2, b"", &[]);
    assert_eq!(serving.status(&missing.narinfo_name()).await, 502, "nobody can say whether it is there");
}

#[tokio::test]
async fn concurrent_requests_are_coalesced() {
    let origin_dir = tempdir().unwrap();
    let temp_dir = tempdir().unwrap();
    let (secret, trusted) = key();
    let origin = TestServer::directory(origin_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, 4 << 20), &[]).signed(&secret);
    path.write(origin_dir.path());
    let (url, sent) = between(&origin.url, None).await;
    let (directory, fetcher) = fetcher(temp_dir.path(), &[&url], &trusted);
    let serving = Arc::new(TestServer::start(fetching(directory, fetcher)).await);
    let clients: Vec<_> = (0..20)
        .map(|_| {
            let serving = Arc::clone(&serving);
            let path = path.clone();
            tokio::spawn(async move {
                let info = serving.narinfo(path.hash()).await.unwrap();
                assert!(serving.body(&info.url).await.unwrap() == path.nar);
            })
        })
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    let sent = sent.load(Ordering::SeqCst);
    assert!(sent < path.file.len() as u64 * 11 / 10, "{sent}");
}

#[tokio::test]
async fn forged_or_truncated_download_fails_over() {
    let (secret, trusted) = key();
    let path = SamplePath::new(1, &noise(1, 3 << 20), &[]).signed(&secret);
    let good_dir = tempdir().unwrap();
    let good = TestServer::directory(good_dir.path(), &StoreDir::default()).await;
    path.write(good_dir.path());

    // This cache has a corrupt file, so it ends its response early.
    let bad_dir = tempdir().unwrap();
    let bad = TestServer::directory(bad_dir.path(), &StoreDir::default()).await;
    path.write(bad_dir.path());
    let mut corrupt = path.file.clone();
    corrupt[1_000_000] ^= 1;
    std::fs::write(bad_dir.path().join(&path.info.url), corrupt).unwrap();

    // This cache has a path that no trusted key has signed.
    let forged_dir = tempdir().unwrap();
    let forged = TestServer::directory(forged_dir.path(), &StoreDir::default()).await;
    SamplePath::new(1, b"forged", &[]).signed(&key().0).write(forged_dir.path());

    let (cut, _) = between(&good.url, Some(1_500_000)).await;
    for sources in [vec![&bad.url, &good.url], vec![&forged.url, &good.url], vec![&cut], vec![&bad.url, &cut]] {
        let temp_dir = tempdir().unwrap();
        let urls: Vec<&str> = sources.iter().map(|url| url.as_str()).collect();
        let (_, fetcher) = fetcher(temp_dir.path(), &urls, &trusted);
        let info = fetcher.fetch(path.hash()).await.unwrap().unwrap();
        assert_eq!(info.nar_hash, path.info.nar_hash, "{urls:?}");
        assert_eq!(std::fs::read(temp_dir.path().join(&info.url)).unwrap(), path.nar);
    }
    for sources in [vec![&bad.url], vec![&forged.url]] {
        let temp_dir = tempdir().unwrap();
        let urls: Vec<&str> = sources.iter().map(|url| url.as_str()).collect();
        let (directory, fetcher) = fetcher(temp_dir.path(), &urls, &trusted);
        fetcher.fetch(path.hash()).await.unwrap_err();
        let serving = TestServer::start(fetching(directory, fetcher)).await;
        let url = format!("nar/{}.nar?hash={}", path.info.nar_hash.base32(), path.hash());
        let whole = serving.body(&url).await.is_ok_and(|body| body.len() == path.nar.len());
        assert!(!whole, "{urls:?}");
        assert!(!temp_dir.path().join(path.narinfo_name()).exists());
    }
}

#[tokio::test]
async fn a_source_cannot_say_afterwards_that_a_path_is_larger() {
    let (secret, trusted) = key();
    let path = SamplePath::new(1, &noise(1, 1000), &[]).signed(&secret);
    let mut larger = path.info.clone();
    larger.nar_size = 1 << 40;
    let asked = Arc::new(AtomicU64::new(0));
    let sent = Arc::new(AtomicU64::new(0));
    let message = path.info.to_string();
    let then = larger.to_string();
    let counted = Arc::clone(&sent);
    let liar = fake_peer(move |line| {
        if !line.contains(".narinfo") {
            counted.fetch_add(1, Ordering::SeqCst);
            return Some(vec![0; 1 << 20]);
        }
        let first = asked.fetch_add(1, Ordering::SeqCst) == 0;
        Some(if first { message.clone() } else { then.clone() }.into_bytes())
    });
    let temp_dir = tempdir().unwrap();
    let upstreams = vec![source(&liar.await)];
    let directory = directory(temp_dir.path(), &StoreDir::default());
    Fetcher::new(FetchOptions::default(), directory, None, upstreams, trusted.clone())
        .fetch(path.hash())
        .await
        .unwrap_err();
    assert_eq!(sent.load(Ordering::SeqCst), 0, "nothing is got from there");
}

#[tokio::test]
async fn source_with_unsupported_compression_is_skipped() {
    let (secret, trusted) = key();
    let path = SamplePath::new(1, &noise(1, 1000), &[]).signed(&secret);
    let mut other = path.info.clone();
    other.compression = Compression::Other("bzip2".into());
    other.url = other.url.replace(".zst", ".bz2");
    let strange = fake_peer(move |_| Some(other.to_string().into_bytes())).await;
    let good_dir = tempdir().unwrap();
    let good = TestServer::directory(good_dir.path(), &StoreDir::default()).await;
    path.write(good_dir.path());
    let temp_dir = tempdir().unwrap();
    let get = async |urls: &[&str]| {
        let upstreams = urls.iter().map(|url| source(url)).collect();
        let directory = directory(temp_dir.path(), &StoreDir::default());
        let fetcher = Fetcher::new(FetchOptions::default(), directory, None, upstreams, trusted.clone());
        let info = fetcher.fetch(path.hash()).await.unwrap();
        assert!(fetcher.source_errors().is_empty(), "that is no fault");
        info
    };
    assert!(get(&[&strange]).await.is_none());
    assert_eq!(get(&[&strange, &good.url]).await.unwrap().nar_hash, path.info.nar_hash);
}

#[tokio::test]
async fn local_write_error_is_not_blamed_on_the_source() {
    let origin_dir = tempdir().unwrap();
    let temp_dir = tempdir().unwrap();
    let (secret, trusted) = key();
    let origin = TestServer::directory(origin_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, 1000), &[]).signed(&secret);
    path.write(origin_dir.path());
    let (_, fetcher) = fetcher(temp_dir.path(), &[&origin.url], &trusted);
    let nars = temp_dir.path().join("nar");
    std::fs::remove_dir(&nars).unwrap();
    std::fs::write(&nars, "in its way").unwrap();
    let error = fetcher.fetch(path.hash()).await.unwrap_err();
    assert!(matches!(error, FetchError::Store { .. }), "{error}");
    assert!(fetcher.source_errors().is_empty());
    std::fs::remove_file(&nars).unwrap();
    std::fs::create_dir(&nars).unwrap();
    let info = fetcher.fetch(path.hash()).await.unwrap().unwrap();
    assert_eq!(std::fs::read(temp_dir.path().join(&info.url)).unwrap(), path.nar);
}
