use std::time::Duration;

use icefield_cache::{Hash, StoreDir};
use tempfile::tempdir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::serving::{SamplePath, TOKEN, TestServer, cache, client, directory, key, noise};

#[tokio::test]
async fn path_is_published_only_when_complete() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let below = SamplePath::new(1, &noise(1, 300_000), &[]);
    let above = SamplePath::new(2, b"above", &[&below]);
    let (status, message) = serving.put_path(&above).await;
    assert_eq!(status, 422);
    assert!(message.contains("reference") && message.contains("upload it first"), "{message}");
    assert_eq!(serving.status(&above.narinfo_name()).await, 404);
    assert_eq!(serving.status(&above.info.url).await, 404, "what waits for its narinfo is not seen");
    assert_eq!(serving.put_path(&below).await.0, 200);
    // The NAR was uploaded completely before, and is not sent again.
    assert_eq!(serving.put(&above.narinfo_name(), above.info.to_string()).await.0, 200);
    for path in [&below, &above] {
        assert_eq!(serving.narinfo(path.hash()).await.unwrap(), path.info);
        assert_eq!(serving.body(&path.info.url).await.unwrap(), path.file);
    }
    let listing = serving.body(&format!("{}.ls", below.hash())).await.unwrap();
    let listing: serde_json::Value = serde_json::from_slice(&listing).unwrap();
    assert_eq!(listing["root"]["size"], 300_000);
    // Another path may have the same contents.
    let mut twin = SamplePath::new(3, b"above", &[]);
    assert_eq!(serving.put(&twin.narinfo_name(), twin.info.to_string()).await.0, 200);
    twin.info.nar_size += 1;
    assert_eq!(serving.put(&twin.narinfo_name(), twin.info.to_string()).await.0, 409);
}

#[tokio::test]
async fn a_published_path_is_not_replaced() {
    let temp_dir = tempdir().unwrap();
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    let (secret, trusted) = key();
    served.keys = vec![secret];
    let serving = TestServer::start(served).await;
    let path = SamplePath::new(1, b"as it was built", &[]);
    let other = SamplePath::new(1, b"with something else in it", &[]);
    assert_eq!(serving.put_path(&path).await.0, 200);
    let published = serving.narinfo(path.hash()).await.unwrap();
    assert!(published.is_signed_by(&trusted));
    let (status, message) = serving.put_path(&other).await;
    assert!(status == 409 && message.contains("already exists with different contents"), "{status} {message}");
    assert_eq!(serving.narinfo(path.hash()).await.unwrap(), published);
    assert_eq!(serving.body(&published.url).await.unwrap(), path.file);
    assert_eq!(serving.put_path(&path).await.0, 200, "the same may come again");
    assert_eq!(serving.narinfo(path.hash()).await.unwrap(), published);
    // The recorded result of a build cannot be replaced with another path either.
    let record = |path: &str, signed: &str| format!(r#"{{"outPath":"{path}","signatures":["{signed}"]}}"#);
    let built = "realisations/sha256:ba7816bf!out.doi";
    for (path, signed, expected) in [("a", "x", 200), ("b", "x", 409), ("a", "y", 200)] {
        assert_eq!(serving.put(built, record(path, signed)).await.0, expected, "{path} {signed}");
    }
}

#[tokio::test]
async fn inconsistent_uploads_are_rejected() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, 10_000), &[]);
    let mut other_file = path.file.clone();
    other_file[100] ^= 1;
    let (status, message) = serving.put(&path.info.url, other_file).await;
    assert_eq!(status, 422, "{message}");
    let (status, message) = serving.put(&path.info.url, path.file[..5000].to_vec()).await;
    assert_eq!(status, 422, "{message}");
    let (status, message) = serving.put("nar/x.nar.zst", path.file.clone()).await;
    assert!(status == 400 && message.contains("named by its hash"), "{status} {message}");
    let bzip2 = format!("nar/{}.nar.bz2", Hash::of(&path.file).base32());
    let (status, message) = serving.put(&bzip2, path.file.clone()).await;
    assert!(status == 415 && message.contains("compression=zstd"), "{status} {message}");
    let (status, message) = serving.put(&path.narinfo_name(), path.info.to_string()).await;
    assert!(status == 422 && message.contains("has not been uploaded"), "{status} {message}");
    assert_eq!(serving.put(&path.info.url, path.file.clone()).await.0, 200);
    let wrong = |change: &dyn Fn(&mut icefield_cache::NarInfo)| {
        let mut info = path.info.clone();
        change(&mut info);
        info.to_string()
    };
    for (text, problem) in [
        (wrong(&|info| info.nar_hash = Hash::of(b"")), "NAR mismatch"),
        (wrong(&|info| info.nar_size -= 1), "NAR mismatch"),
        (wrong(&|info| info.file_size = Some(1)), "file mismatch"),
        (wrong(&|info| info.store_dir = "/other/store".parse().unwrap()), "not /other/store"),
        (wrong(&|info| info.compression = icefield_cache::Compression::Xz), "does not match compression xz"),
        (wrong(&|info| info.path = SamplePath::new(2, b"", &[]).info.path), "does not match the hash part of"),
        ("nonsense".to_owned(), "line 1"),
    ] {
        let (status, message) = serving.put(&path.narinfo_name(), text).await;
        assert!(status == 422 && message.contains(problem), "{status} {message}");
        assert_eq!(serving.status(&path.narinfo_name()).await, 404);
    }
    assert_eq!(serving.put(&path.narinfo_name(), path.info.to_string()).await.0, 200);
}

#[tokio::test]
async fn uploads_need_a_token_and_a_signature_that_is_trusted() {
    let temp_dir = tempdir().unwrap();
    let (secret, trusted) = key();
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    served.trusted = trusted;
    let serving = TestServer::start(served).await;
    let path = SamplePath::new(1, b"one", &[]);
    for request in [
        client().put(format!("{}/{}", serving.url, path.info.url)),
        client().put(format!("{}/{}", serving.url, path.info.url)).bearer_auth("another"),
        client().put(format!("{}/{}", serving.url, path.info.url)).basic_auth(TOKEN, Some("another")),
    ] {
        let response = request.body(path.file.clone()).send().await.unwrap();
        assert_eq!(response.status(), 401);
        assert!(response.headers().contains_key("www-authenticate"));
    }
    let (status, message) = serving.put_path(&path).await;
    assert!(status == 403 && message.contains("signed by one of test-1"), "{status} {message}");
    assert_eq!(serving.put_path(&path.signed(&secret)).await.0, 200);
    // Without any tokens, a cache accepts no uploads.
    let mut closed = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    closed.tokens = icefield_cache::Tokens::default();
    assert_eq!(TestServer::start(closed).await.put("nar/x.nar", "").await.0, 403);
}

#[tokio::test]
async fn oversized_and_stalled_uploads_are_rejected() {
    let temp_dir = tempdir().unwrap();
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    served.limits.max_nar_size = 50_000;
    served.limits.stall_timeout = Duration::from_secs(2);
    let serving = TestServer::start(served).await;
    let large = SamplePath::new(1, &noise(1, 60_000), &[]);
    assert_eq!(serving.put_path(&large).await.0, 413);
    // A small file that decompresses to a large NAR.
    let bomb = SamplePath::new(2, &vec![0; 60_000], &[]);
    let (status, message) = serving.put_path(&bomb).await;
    assert!(status == 413 && message.contains("larger than 50000"), "{status} {message}");
    let small = SamplePath::new(3, &noise(1, 10_000), &[]);
    let mut stream = begin(&serving, &small).await;
    stream.write_all(&small.file[..5_000]).await.unwrap();
    let mut response = Vec::new();
    drop(tokio::time::timeout(Duration::from_secs(25), stream.read_to_end(&mut response)).await.unwrap());
    assert!(response.is_empty() || response.starts_with(b"HTTP/1.1 408"), "{}", String::from_utf8_lossy(&response));
    assert_eq!(serving.put_path(&small).await.0, 200);
}

#[tokio::test]
async fn small_files_may_be_uploaded_slowly() {
    let temp_dir = tempdir().unwrap();
    let mut served = cache(Some(directory(temp_dir.path(), &StoreDir::default())));
    served.limits.stall_timeout = Duration::from_millis(1500);
    let serving = TestServer::start(served).await;
    let path = SamplePath::new(1, b"one", &[]);
    assert_eq!(serving.put(&path.info.url, path.file.clone()).await.0, 200);
    let chunks: Vec<Vec<u8>> = path.info.to_string().as_bytes().chunks(60).map(<[u8]>::to_vec).collect();
    assert!(chunks.len() > 4);
    let slowly = futures_util::stream::unfold(chunks.into_iter(), async |mut chunks| {
        tokio::time::sleep(Duration::from_millis(400)).await;
        Some((Ok::<_, std::io::Error>(chunks.next()?), chunks))
    });
    let (status, message) = serving.put(&path.narinfo_name(), reqwest::Body::wrap_stream(slowly)).await;
    assert_eq!(status, 200, "{message}");
}

#[tokio::test]
async fn concurrent_identical_uploads_succeed() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, b"one", &[]);
    assert_eq!(serving.put(&path.info.url, path.file.clone()).await.0, 200);
    // Another client's narinfo arrived just before this one, and moved the listing to its place.
    let listing = path.info.url.replace("nar/", ".incoming/") + ".ls";
    std::fs::rename(temp_dir.path().join(listing), temp_dir.path().join(format!("{}.ls", path.hash()))).unwrap();
    let (status, message) = serving.put(&path.narinfo_name(), path.info.to_string()).await;
    assert_eq!(status, 200, "{message}");
    assert_eq!(serving.body(&path.info.url).await.unwrap(), path.file);
    assert_eq!(serving.status(&format!("{}.ls", path.hash())).await, 200);
}

/// Starts to upload a NAR.
async fn begin(serving: &TestServer, path: &SamplePath) -> TcpStream {
    let mut stream = TcpStream::connect(serving.url.strip_prefix("http://").unwrap()).await.unwrap();
    let head = format!(
        "PUT /{} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {TOKEN}\r\ncontent-length: {}\r\n\r\n",
        path.info.url,
        path.file.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn interrupted_upload_leaves_no_files() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, 1_000_000), &[]);
    let incoming = || std::fs::read_dir(temp_dir.path().join(".incoming")).unwrap().count();
    for cut in [0, 1, 500_000, path.file.len() - 1] {
        let mut stream = begin(&serving, &path).await;
        stream.write_all(&path.file[..cut]).await.unwrap();
        drop(stream);
        let (status, message) = serving.put(&path.narinfo_name(), path.info.to_string()).await;
        assert!(status == 422 && message.contains("has not been uploaded"), "{cut}: {status} {message}");
    }
    let start = std::time::Instant::now();
    while incoming() > 0 {
        assert!(start.elapsed() < Duration::from_secs(20), "a draft is left");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Files that a crash has left are removed at the next start.
    for process in [4_194_999, 1] {
        std::fs::write(temp_dir.path().join(format!(".incoming/{process}-1.part")), "half").unwrap();
    }
    let directory = directory(temp_dir.path(), &StoreDir::default());
    let lock = directory.sweep().unwrap();
    assert!(!temp_dir.path().join(".incoming/4194999-1.part").exists());
    assert!(temp_dir.path().join(".incoming/1-1.part").exists(), "another process may be writing it");
    assert!(directory.sweep().unwrap_err().to_string().contains("another process"));
    drop(lock);
    directory.sweep().unwrap();
}
