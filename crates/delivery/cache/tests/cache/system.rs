use std::path::Path;

use icefield_cache::Cache;

use crate::nix::RealNix;
use crate::serving::{TestServer, cache, client};

fn check_top(nix: &RealNix, name: &str) {
    let large = Path::new(nix.top.as_str()).join("large");
    let copied = std::fs::read(nix.in_other(name, &large)).unwrap();
    assert!(copied == std::fs::read(nix.path("store").join(&large)).unwrap());
}

#[tokio::test]
async fn nix_copies_from_a_store_that_is_served() {
    let nix = RealNix::find().await;
    let mut served = Cache { store: Some(nix.store()), ..cache(None) };
    served.info.store_dir = nix.dir();
    let serving = TestServer::start(served).await;
    let (done, message) = nix.copy(&["--from", &serving.url, "--to", &nix.other("one"), "--no-check-sigs"]).await;
    assert!(done, "{message}");
    check_top(&nix, "one");

    let info = serving.narinfo(nix.top.hash()).await.unwrap();
    let nar = serving.body(&info.url).await.unwrap();
    assert_eq!((icefield_cache::Hash::of(&nar), nar.len() as u64), (info.nar_hash, info.nar_size));
    for range in [0..10, 100..300_000, nar.len() - 1000..nar.len()] {
        let request = client().get(format!("{}/{}", serving.url, info.url));
        let request = request.header("range", format!("bytes={}-{}", range.start, range.end - 1));
        assert!(request.send().await.unwrap().bytes().await.unwrap() == nar[range]);
    }

    // A corrupt path of the store is never served completely.
    let file = nix.path("store").join(nix.top.as_str()).join("large");
    let text = std::fs::read(&file).unwrap();
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let mut corrupt = text.clone();
    corrupt[5] = b'!';
    std::fs::write(&file, corrupt).unwrap();
    let fresh = Cache { store: Some(nix.store()), ..cache(None) };
    let fresh = TestServer::start(fresh).await;
    fresh.body(&info.url).await.expect_err("damaged");
    std::fs::write(&file, text).unwrap();
    assert!(fresh.body(&info.url).await.unwrap() == nar);
    assert_eq!(fresh.status("00000000000000000000000000000000.narinfo").await, 404);
}
