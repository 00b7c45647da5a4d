use futures_util::future::join_all;
use icefield_cache::{Security, StoreDir};
use icefield_client::{Http, HttpOptions};
use icefield_pki::{certificate_config, public_config};
use tempfile::tempdir;

use crate::serving::{SamplePath, TestServer, cache, certificates, directory, noise};

#[tokio::test]
async fn http2_multiplexes_concurrent_requests() {
    let temp_dir = tempdir().unwrap();
    let [ca, chain, key] = certificates();
    let security = Security::Certificate(certificate_config(&chain, &key).unwrap());
    let serving = TestServer::secured(cache(Some(directory(temp_dir.path(), &StoreDir::default()))), security).await;
    let client = Http::new(HttpOptions::default(), Some(public_config(&ca).unwrap())).client();
    let url = |name: &str| format!("{}/{name}", serving.url);

    let paths: Vec<SamplePath> =
        (1..=8).map(|number| SamplePath::new(number, &noise(number.into(), 2 << 20), &[])).collect();
    paths.iter().for_each(|path| path.write(temp_dir.path()));

    // Concurrent downloads, one of which is corrupt. Only that one breaks off; the connection stays open.
    let corrupt = temp_dir.path().join(&paths[3].info.url);
    let mut bytes = paths[3].file.clone();
    bytes[1 << 20] ^= 1;
    std::fs::write(&corrupt, bytes).unwrap();
    let get = async |name: &str| {
        let response = client.get(url(name)).send().await?.error_for_status()?;
        assert_eq!(response.version(), reqwest::Version::HTTP_2);
        response.bytes().await
    };
    for _ in 0..3 {
        let downloads = join_all(paths.iter().map(|path| get(&path.info.url))).await;
        for (number, (path, got)) in paths.iter().zip(downloads).enumerate() {
            match number {
                3 => {
                    got.expect_err("damaged");
                }
                _ => assert!(got.unwrap() == path.file, "{number}"),
            }
        }
    }
    let part = client.get(url(&paths[0].info.url)).header("range", "bytes=100-199").send().await.unwrap();
    assert_eq!((part.status().as_u16(), &part.bytes().await.unwrap()[..]), (206, &paths[0].file[100..200]));
    let head = client.head(url(&paths[0].info.url)).send().await.unwrap();
    assert_eq!(head.headers()["content-length"].to_str().unwrap(), paths[0].file.len().to_string());
    assert_eq!(get("nothing.narinfo").await.unwrap_err().status().unwrap(), 404);
}
