use icefield_cache::StoreDir;
use tempfile::tempdir;

use crate::serving::{SamplePath, TestServer, client, noise};

#[tokio::test]
async fn corrupt_file_is_never_served_completely() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    for (number, length) in [(1, 100), (2, 256 << 10), (3, 3 << 20)] {
        let path = SamplePath::new(number, &noise(number.into(), length), &[]);
        path.write(temp_dir.path());
        let file = temp_dir.path().join(&path.info.url);
        assert_eq!(serving.body(&path.info.url).await.unwrap(), path.file);
        let mut corrupt = path.file.clone();
        for at in [0, path.file.len() / 2, path.file.len() - 1] {
            corrupt[at] ^= 1;
            std::fs::write(&file, &corrupt).unwrap();
            serving.body(&path.info.url).await.expect_err("damaged");
            let part = client().get(format!("{}/{}", serving.url, path.info.url)).header("range", "bytes=10-20");
            assert_eq!(part.send().await.unwrap().status(), 500);
            corrupt[at] ^= 1;
        }
        std::fs::write(&file, &path.file[..path.file.len() - 1]).unwrap();
        serving.body(&path.info.url).await.expect_err("cut off");
        std::fs::write(&file, &path.file).unwrap();
        for _ in 0..2 {
            assert_eq!(serving.body(&path.info.url).await.unwrap(), path.file);
        }
    }
}

#[tokio::test]
async fn corrupt_narinfo_is_a_server_error() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, b"one", &[]);
    path.write(temp_dir.path());
    let text = path.info.to_string();
    for corrupt in ["nonsense".as_bytes(), &text.as_bytes()[..text.len() / 2], &[0xff; 100]] {
        std::fs::write(temp_dir.path().join(path.narinfo_name()), corrupt).unwrap();
        assert_eq!(serving.status(&path.narinfo_name()).await, 500);
    }
    path.write(temp_dir.path());
    assert_eq!(serving.status(&path.narinfo_name()).await, 200);
}

#[tokio::test]
async fn range_and_head_requests_follow_http_semantics() {
    let temp_dir = tempdir().unwrap();
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    let path = SamplePath::new(1, &noise(1, 1 << 20), &[]);
    path.write(temp_dir.path());
    let url = format!("{}/{}", serving.url, path.info.url);
    let size = path.file.len();
    let head = client().head(&url).send().await.unwrap();
    assert_eq!((head.status().as_u16(), head.headers()["content-length"].to_str().unwrap()), (200, &*size.to_string()));
    assert_eq!(head.headers()["accept-ranges"], "bytes");
    for (range, from, to) in [("bytes=0-9", 0, 10), ("bytes=500000-", 500_000, size), ("bytes=-7", size - 7, size)] {
        let response = client().get(&url).header("range", range).send().await.unwrap();
        assert_eq!(response.status(), 206);
        assert_eq!(response.headers()["content-range"], format!("bytes {from}-{}/{size}", to - 1));
        assert_eq!(response.bytes().await.unwrap(), path.file[from..to]);
    }
    let beyond = client().get(&url).header("range", format!("bytes={size}-")).send().await.unwrap();
    assert_eq!(
        (beyond.status().as_u16(), &beyond.headers()["content-range"]),
        (416, &format!("bytes */{size}").parse().unwrap())
    );
    assert_eq!(client().put(&url).send().await.unwrap().status(), 405);
    for strange in ["nar/../nix-cache-info", "..%2fnix-cache-info", ".lock", "x.narinfo", "nar/"] {
        assert_eq!(
            serving.status(strange).await,
            if strange == "nar/../nix-cache-info" { 200 } else { 404 },
            "{strange}"
        );
    }
}
