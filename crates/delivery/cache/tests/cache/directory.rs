use std::time::Duration;

use icefield_cache::StoreDir;
use tempfile::tempdir;

use crate::serving::{SamplePath, TestServer, directory, noise};

#[tokio::test]
async fn gc_deletes_exactly_the_old_paths_that_are_not_needed() {
    let temp_dir = tempdir().unwrap();
    // The last two have the same NAR.
    let paths = [(1, b"a"), (2, b"b"), (3, b"c"), (4, b"c")].map(|(number, text)| SamplePath::new(number, text, &[]));
    let kept = directory(temp_dir.path(), &StoreDir::default());
    for path in &paths {
        path.write(temp_dir.path());
    }
    assert_eq!(kept.collect(&[].into(), Duration::from_secs(3600)).unwrap(), 0);
    assert_eq!(kept.collect(&[paths[0].hash(), paths[3].hash()].into(), Duration::ZERO).unwrap(), 2);
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    for (number, path) in paths.iter().enumerate() {
        let there = ![1, 2].contains(&number);
        assert_eq!(serving.narinfo(path.hash()).await.is_some(), there, "{number}");
        assert_eq!(serving.body(&path.info.url).await.is_ok(), there || number == 2, "{number}");
    }
}

#[test]
fn unreadable_narinfo_aborts_gc() {
    let temp_dir = tempdir().unwrap();
    let kept = directory(temp_dir.path(), &StoreDir::default());
    let needed = SamplePath::new(1, b"needed", &[]);
    let stray = SamplePath::new(2, b"stray", &[]);
    let root = SamplePath::new(3, b"root", &[&needed]);
    for path in [&needed, &stray, &root] {
        path.write(temp_dir.path());
    }
    // The narinfo exists, but reading it fails.
    std::fs::remove_file(temp_dir.path().join(root.narinfo_name())).unwrap();
    std::fs::create_dir(temp_dir.path().join(root.narinfo_name())).unwrap();
    let error = kept.collect(&[root.hash()].into(), Duration::ZERO).unwrap_err().to_string();
    assert!(error.contains(&root.narinfo_name()) && error.contains("nothing was removed"), "{error}");
    assert!([&needed, &stray].iter().all(|path| temp_dir.path().join(path.narinfo_name()).exists()));
    assert!([&needed, &stray, &root].iter().all(|path| temp_dir.path().join(&path.info.url).exists()));
}

#[tokio::test]
async fn download_survives_concurrent_gc() {
    let temp_dir = tempdir().unwrap();
    let path = SamplePath::new(1, &noise(1, 20 << 20), &[]);
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    path.write(temp_dir.path());
    let mut response = serving.get(&path.info.url).await;
    let mut got = response.chunk().await.unwrap().unwrap().to_vec();
    directory(temp_dir.path(), &StoreDir::default()).collect(&[].into(), Duration::ZERO).unwrap();
    assert_eq!(serving.status(&path.info.url).await, 404);
    while let Some(more) = response.chunk().await.unwrap() {
        got.extend_from_slice(&more);
    }
    assert_eq!(got, path.file);
}
