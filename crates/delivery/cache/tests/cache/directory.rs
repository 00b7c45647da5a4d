use std::collections::BTreeSet;
use std::time::Duration;

use icefield_cache::{GcOptions, StoreDir};
use tempfile::tempdir;

use crate::serving::{SamplePath, TestServer, directory, key, noise};

fn collection(roots: Option<&[&SamplePath]>, older_than: Duration) -> GcOptions {
    let roots = roots.map(|roots| roots.iter().map(|path| path.hash()).collect());
    GcOptions { roots, older_than, dry_run: false }
}

#[tokio::test]
async fn gc_deletes_exactly_the_unreachable_paths() {
    let temp_dir = tempdir().unwrap();
    let paths: Vec<SamplePath> = {
        let a = SamplePath::new(1, b"a", &[]);
        let b = SamplePath::new(2, b"b", &[]);
        let c = SamplePath::new(3, b"c", &[&a]);
        let d = SamplePath::new(4, b"d", &[&c]);
        let e = SamplePath::new(5, b"e", &[&b]);
        // This path has the same NAR as one that is removed.
        let f = SamplePath::new(6, b"e", &[]);
        vec![a, b, c, d, e, f]
    };
    let kept = directory(temp_dir.path(), &StoreDir::default());
    for path in &paths {
        path.write(temp_dir.path());
    }
    // All paths are younger than an hour.
    let none = kept.collect(&collection(Some(&[]), Duration::from_secs(3600))).unwrap();
    assert_eq!((none.removed.len(), none.kept), (0, 6));
    let dry = GcOptions { dry_run: true, ..collection(Some(&[&paths[3], &paths[5]]), Duration::ZERO) };
    assert_eq!(kept.collect(&dry).unwrap().removed.len(), 2);
    let collected = kept.collect(&collection(Some(&[&paths[3], &paths[5]]), Duration::ZERO)).unwrap();
    let removed: BTreeSet<&str> = collected.removed.iter().map(String::as_str).collect();
    assert_eq!(removed, [paths[1].info.path.as_str(), paths[4].info.path.as_str()].into());
    assert!(collected.freed_bytes > 0);
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    for (number, path) in paths.iter().enumerate() {
        let there = ![1, 4].contains(&number);
        assert_eq!(serving.narinfo(path.hash()).await.is_some(), there, "{number}");
        assert_eq!(serving.body(&path.info.url).await.is_ok(), there || number == 4, "{number}");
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
    let error = kept.collect(&collection(Some(&[&root]), Duration::ZERO)).unwrap_err().to_string();
    assert!(error.contains(&root.narinfo_name()) && error.contains("nothing was removed"), "{error}");
    assert!([&needed, &stray].iter().all(|path| temp_dir.path().join(path.narinfo_name()).exists()));
    assert!([&needed, &stray, &root].iter().all(|path| temp_dir.path().join(&path.info.url).exists()));
}

#[tokio::test]
async fn gc_by_age_keeps_references_of_recent_paths() {
    let temp_dir = tempdir().unwrap();
    let kept = directory(temp_dir.path(), &StoreDir::default());
    let old = SamplePath::new(1, b"old", &[]);
    let needed = SamplePath::new(2, b"needed", &[]);
    let young = SamplePath::new(3, b"young", &[&needed]);
    let past = std::time::SystemTime::now() - Duration::from_secs(7200);
    for path in [&old, &needed, &young] {
        path.write(temp_dir.path());
        if path.hash() != young.hash() {
            for name in [path.narinfo_name(), path.info.url.clone()] {
                std::fs::File::options()
                    .write(true)
                    .open(temp_dir.path().join(name))
                    .unwrap()
                    .set_modified(past)
                    .unwrap();
            }
        }
    }
    let collected = kept.collect(&collection(None, Duration::from_secs(3600))).unwrap();
    assert_eq!(collected.removed, [old.info.path.as_str()]);
    assert!(!temp_dir.path().join(&old.info.url).exists() && temp_dir.path().join(&needed.info.url).exists());
}

#[tokio::test]
async fn download_survives_concurrent_gc() {
    let temp_dir = tempdir().unwrap();
    let path = SamplePath::new(1, &noise(1, 20 << 20), &[]);
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    path.write(temp_dir.path());
    let mut response = serving.get(&path.info.url).await;
    let mut got = response.chunk().await.unwrap().unwrap().to_vec();
    directory(temp_dir.path(), &StoreDir::default()).collect(&collection(Some(&[]), Duration::ZERO)).unwrap();
    assert_eq!(serving.status(&path.info.url).await, 404);
    while let Some(more) = response.chunk().await.unwrap() {
        got.extend_from_slice(&more);
    }
    assert_eq!(got, path.file);
}

#[tokio::test]
async fn corrupt_files_are_reported_and_quarantined() {
    let temp_dir = tempdir().unwrap();
    let (secret, trusted) = key();
    let kept = directory(temp_dir.path(), &StoreDir::default());
    let paths: Vec<SamplePath> =
        (1..=5).map(|n| SamplePath::new(n, &noise(n.into(), 1000), &[]).signed(&secret)).collect();
    for path in &paths {
        path.write(temp_dir.path());
    }
    assert!(kept.verify(&trusted, true).unwrap().bad.is_empty());
    let mut file = paths[0].file.clone();
    file[500] ^= 1;
    std::fs::write(temp_dir.path().join(&paths[0].info.url), file).unwrap();
    std::fs::write(temp_dir.path().join(&paths[1].info.url), &paths[1].file[..900]).unwrap();
    std::fs::remove_file(temp_dir.path().join(&paths[2].info.url)).unwrap();
    let mut unsigned = paths[3].info.clone();
    unsigned.signatures.clear();
    std::fs::write(temp_dir.path().join(paths[3].narinfo_name()), unsigned.to_string()).unwrap();
    let found = kept.verify(&trusted, false).unwrap();
    let bad: Vec<&str> = found.bad.iter().map(|bad| bad.file.as_str()).collect();
    let expected =
        [paths[0].info.url.clone(), paths[1].info.url.clone(), paths[2].narinfo_name(), paths[3].narinfo_name()];
    assert_eq!(bad, expected);
    assert!(found.bad.iter().all(|bad| !bad.quarantined && !bad.problem.is_empty()));
    kept.verify(&trusted, true).unwrap();
    let after = kept.verify(&trusted, false).unwrap();
    assert_eq!((after.paths, after.bad.len()), (1, 0));
    let quarantined = std::fs::read_dir(temp_dir.path().join(".quarantine")).unwrap().count();
    assert_eq!(quarantined, 6);
    // A path that was moved away can be uploaded again.
    let serving = TestServer::directory(temp_dir.path(), &StoreDir::default()).await;
    assert_eq!(serving.put_path(&paths[0]).await.0, 200);
}
