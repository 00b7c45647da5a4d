//! Each kind of store, with a hostile client and with the real restic.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::header::CONTENT_LENGTH;
use axum::http::{HeaderMap, Method};
use data_encoding::HEXLOWER;
use futures_util::stream;
use icefield_lab::require;
use icefield_plan::RepositoryId;
use icefield_spec::{BackupTarget, Timestamp};
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use super::*;
use crate::{Labels, Location, Repository};

fn id() -> RepositoryId {
    RepositoryId::derive(&"db")
}

fn named(directory: &str, content: &[u8]) -> String {
    format!("{directory}/{}", HEXLOWER.encode(digest(&SHA256, content).as_ref()))
}

/// Sends a request that claims to have `length` bytes. Returns the status, which is 403 for a refusal, and the body.
async fn send(
    store: &Arc<Store>,
    access: Access,
    request: (Method, &str),
    body: &[u8],
    length: usize,
) -> (u16, Vec<u8>) {
    let headers = HeaderMap::from_iter([(CONTENT_LENGTH, length.into())]);
    let chunks = Vec::from_iter(body.chunks(50_000).map(|chunk| Ok::<_, std::io::Error>(chunk.to_vec())));
    let body = Body::from_stream(stream::iter(chunks));
    let request = RestRequest::new(request.0, RestPath::parse(request.1).unwrap(), &headers, body);
    match respond(Arc::clone(store), access, request).await {
        Ok(response) => (response.status().as_u16(), to_bytes(response.into_body(), usize::MAX).await.unwrap().into()),
        Err(_) => (403, Vec::new()),
    }
}

async fn assert_append_only(store: Store) {
    use Access::{Append, Full, Read};
    let store = Arc::new(store);
    let large = vec![1; 300_000];
    let forged = vec![2; large.len()];
    let [pack, new_pack] = [&large, &forged].map(|content| named("data", content));
    let [key, lock, snapshot] = ["keys", "locks", "snapshots"].map(|directory| named(directory, b"real"));
    let steps: &[(Access, Method, &str, &[u8], u16)] = &[
        (Read, Method::POST, "", b"", 403),
        (Append, Method::POST, "", b"", 200),
        (Append, Method::POST, &key, b"real", 200),
        (Append, Method::POST, "config", b"real", 200),
        (Append, Method::POST, &pack, &large, 200),
        (Append, Method::POST, &pack, &large, 200),
        (Read, Method::POST, &snapshot, b"real", 403),
        (Append, Method::POST, &snapshot, b"real", 200),
        (Append, Method::POST, "config", b"fake", 403),
        (Append, Method::POST, &key, b"fake", 403),
        (Append, Method::POST, &named("keys", b"fake"), b"fake", 403),
        (Append, Method::POST, &snapshot, b"fake", 403),
        (Append, Method::POST, &pack, &forged, 403),
        (Append, Method::POST, &pack, b"", 403),
        (Append, Method::DELETE, &pack, b"", 403),
        (Append, Method::DELETE, &key, b"", 403),
        (Append, Method::DELETE, &snapshot, b"", 403),
        (Append, Method::DELETE, "", b"", 403),
        (Append, Method::PUT, &pack, &forged, 403),
        (Full, Method::DELETE, "config", b"", 405),
        (Read, Method::POST, &lock, b"real", 200),
        (Read, Method::DELETE, &lock, b"", 200),
        (Read, Method::GET, &lock, b"", 404),
    ];
    for (access, method, path, body, expected) in steps {
        let (status, _) = send(&store, *access, (method.clone(), path), body, body.len()).await;
        assert_eq!(status, *expected, "{access:?}: {method} {path}");
    }
    for (path, content) in [(&pack, &large), (&new_pack, &forged)] {
        assert_eq!(send(&store, Append, (Method::POST, path), &content[..200_000], content.len()).await.0, 502);
    }
    let get = async |path| send(&store, Read, (Method::GET, path), b"", 0).await.1;
    assert!(get(&pack).await == large);
    for path in ["config", &key, &snapshot] {
        assert_eq!(get(path).await, b"real");
    }
    let listed: serde_json::Value = serde_json::from_slice(&get("data/").await).unwrap();
    assert_eq!(listed, serde_json::json!([{"name": pack[5..], "size": large.len()}]));
}

async fn connect(store: &Arc<Store>, access: Access, scratch: &Path) -> (Tunnel, Repository) {
    require::program("restic");
    let store = Arc::clone(store);
    let upstream = move |request| {
        let store = Arc::clone(&store);
        async move { respond(store, access, request).await.unwrap() }
    };
    let tunnel = Tunnel::open(access, upstream).await.unwrap();
    let repository = Repository::new(tunnel.location(), b"key".to_vec().into(), scratch);
    (tunnel, repository)
}

async fn back_up(repository: &Repository, root: &Path, content: &[u8], millis: u64) {
    fs::write(root.join("rows"), content).unwrap();
    let labels = Labels { host: "a".into(), time: Timestamp::from_millis(millis), tags: Vec::new() };
    repository.backup(root, &["rows"], &labels).await.unwrap();
}

/// Backs up, prunes and restores through `store`. Then restic reads the repository without it, at `direct`.
async fn assert_round_trip(store: Store, direct: Location) {
    let store = Arc::new(store);
    let root = TempDir::new().unwrap();
    let root = root.path();
    let content = Command::new("head").args(["-c", "3M", "/dev/urandom"]).output().unwrap().stdout;
    let (tunnel, node) = connect(&store, Access::Append, &root.join("node")).await;
    let address = tunnel.location().url.text().unwrap().split_once('@').unwrap().1.to_owned();
    let stranger = icefield_client::Http::new(Default::default(), None).client().get(format!("http://{address}config"));
    assert_eq!(stranger.send().await.unwrap().status(), 401);
    node.init().await.unwrap();
    back_up(&node, root, b"old", 1).await;
    let old = tunnel.commit().await.unwrap();
    back_up(&node, root, &content, 2).await;
    assert_eq!(node.snapshots().await.unwrap().len(), 1, "the second is not committed yet");
    let new = tunnel.commit().await.unwrap();

    let (_tunnel, leader) = connect(&store, Access::Full, &root.join("leader")).await;
    leader.delete_snapshots(&[&old]).await.unwrap();
    node.restore(&new, &root.join("restored")).await.unwrap();
    assert!(fs::read(root.join("restored/rows")).unwrap() == content);
    let plain = Repository::new(direct, b"key".to_vec().into(), &root.join("plain"));
    plain.check().await.unwrap();
    assert_eq!(Vec::from_iter(plain.snapshots().await.unwrap().into_iter().map(|snapshot| snapshot.id)), [new]);
}

#[tokio::test]
async fn a_directory_only_grows_and_no_symlink_leads_out_of_it() {
    let target = TempDir::new().unwrap();
    assert_append_only(Store::in_directory(target.path(), id())).await;
    let repository = target.path().join(id().to_string());
    assert_eq!(fs::read_dir(repository.join("uploads")).unwrap().count(), 0);

    let store = Arc::new(Store::in_directory(target.path(), id()));
    let [index, lock] = ["index", "locks"].map(|directory| named(directory, b"secret"));
    let outside = target.path().join(&lock[6..]);
    fs::write(&outside, "secret").unwrap();
    std::os::unix::fs::symlink(&outside, repository.join(&index)).unwrap();
    fs::remove_dir(repository.join("locks")).unwrap();
    std::os::unix::fs::symlink(target.path(), repository.join("locks")).unwrap();
    for request in [(Method::GET, &*index), (Method::GET, &lock), (Method::DELETE, &lock)] {
        assert_eq!(send(&store, Access::Append, request, b"", 0).await, (502, Vec::new()));
    }
    assert!(outside.exists());
}

#[tokio::test]
async fn restic_uses_a_directory() {
    let target = TempDir::new().unwrap();
    let declared = BackupTarget::Directory { path: target.path().to_str().unwrap().into() };
    let direct = Location::of(&declared, &id().to_string(), &BTreeMap::new()).unwrap();
    assert_round_trip(Store::in_directory(target.path(), id()), direct).await;
}

mod platforms {
    use std::net::TcpStream;
    use std::process::{Child, Stdio};
    use std::time::{Duration, Instant};

    use icefield_api::{BackupCause, SecretValue};
    use icefield_lab::{S3Server, reserve_port};
    use icefield_spec::SecretName;

    use super::*;
    use crate::ResticErrorKind;

    fn secrets<const N: usize>(values: [(&str, &str); N]) -> BTreeMap<SecretName, SecretValue> {
        values.map(|(name, value)| (name.parse().unwrap(), value.as_bytes().to_vec().into())).into()
    }

    async fn assert_target(target: &BackupTarget, secrets: &BTreeMap<SecretName, SecretValue>) {
        let open = async |id, filter| Store::open(target, id, secrets, TargetOptions { tls: None, filter }).await;
        let Err(refused) = open(id(), Some(Arc::new(|_| false))).await else { panic!("the filter is ignored") };
        assert!(refused.to_string().contains("the egress policy denies"), "{refused}");
        assert_append_only(open(RepositoryId::derive(&"attacked"), Some(Arc::new(|_| true))).await.unwrap()).await;
        let direct = Location::of(target, &id().to_string(), secrets).unwrap();
        assert_round_trip(open(id(), None).await.unwrap(), direct).await;
    }

    #[tokio::test]
    async fn a_bucket_only_grows_and_restic_uses_it() {
        let s3 = S3Server::start();
        let target = BackupTarget::S3 {
            url: format!("{}/some/prefix", s3.bucket_url()),
            access_key: "id".parse().unwrap(),
            secret_key: "key".parse().unwrap(),
            region: None,
        };
        let secrets = secrets([("id", S3Server::ACCESS_KEY), ("key", S3Server::SECRET_KEY)]);
        assert_target(&target, &secrets).await;

        // More than one page, both of the bucket's listing and of ours.
        let store = Arc::new(Store::open(&target, id(), &secrets, TargetOptions::default()).await.unwrap());
        for content in (0..1_010).map(|number| number.to_string().into_bytes()) {
            let path = named("locks", &content);
            assert_eq!(send(&store, Access::Read, (Method::POST, &path), &content, content.len()).await.0, 200);
        }
        let (_, listed) = send(&store, Access::Read, (Method::GET, "locks/"), b"", 0).await;
        assert_eq!(serde_json::from_slice::<Vec<serde_json::Value>>(&listed).unwrap().len(), 1_010);
    }

    struct Sshd(Child);

    impl Drop for Sshd {
        fn drop(&mut self) {
            self.0.kill().unwrap();
            self.0.wait().unwrap();
        }
    }

    #[tokio::test]
    async fn an_sftp_server_only_grows_and_restic_uses_it() {
        require::root();
        let directory = TempDir::new().unwrap();
        let root = directory.path().display();
        for (name, kind) in [("other", "ed25519"), ("host", "rsa"), ("user", "rsa")] {
            let mut keygen = Command::new("ssh-keygen");
            keygen.args(["-q", "-t", kind, "-N", "", "-C", "", "-f", name]).current_dir(&directory);
            assert!(keygen.status().unwrap().success());
        }
        let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap().trim().to_owned();
        let port = reserve_port().unwrap().port();
        let settings = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {root}/other\nHostKey {root}/host\nAuthorizedKeysFile {root}/user.pub\n\
             StrictModes no\nPidFile none\nSubsystem sftp internal-sftp\n"
        );
        fs::write(directory.path().join("sshd"), settings).unwrap();
        fs::create_dir_all("/run/sshd").unwrap();
        let mut sshd = Command::new(require::program("sshd"));
        let _sshd = Sshd(sshd.args(["-D", "-f", &format!("{root}/sshd")]).stderr(Stdio::null()).spawn().unwrap());
        let start = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(start.elapsed() < Duration::from_secs(60), "sshd does not start");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let target = |host_key| BackupTarget::Sftp {
            user: "root".into(),
            host: "127.0.0.1".into(),
            port,
            path: format!("{root}/new/backups"),
            private_key: "ssh".parse().unwrap(),
            host_key: read(host_key),
        };
        assert_target(&target("host.pub"), &secrets([("ssh", &read("user"))])).await;
        for (host_key, key) in [("user.pub", "user"), ("other.pub", "other")] {
            let opened =
                Store::open(&target(host_key), id(), &secrets([("ssh", &read(key))]), TargetOptions::default()).await;
            assert!(
                matches!(opened, Err(StoreError::Permanent(failure)) if failure.cause == BackupCause::AccessDenied)
            );
        }
    }

    #[tokio::test]
    async fn a_forged_copy_of_a_blob_does_not_replace_the_real_one() {
        let root = TempDir::new().unwrap();
        let root = root.path();
        let store = Arc::new(Store::in_directory(root, id()));
        let shell = |script: &str| {
            let status = Command::new("sh").args(["-ec", script]).current_dir(root.join(id().to_string())).status();
            assert!(status.unwrap().success());
        };
        let (tunnel, node) = connect(&store, Access::Append, &root.join("node")).await;
        node.init().await.unwrap();
        back_up(&node, root, b"precious", 1).await;
        tunnel.commit().await.unwrap();
        // Without the index, restic stores the same blobs again. The result is what a node with the password can append.
        shell("mkdir ../real; mv data index snapshots ../real; mkdir data index snapshots");
        back_up(&node, root, b"precious", 2).await;
        let forged = tunnel.commit().await.unwrap();
        shell("find data -type f -size -200c -exec shred --exact {} +; cp -r ../real/* .");

        let (_tunnel, leader) = connect(&store, Access::Full, &root.join("leader")).await;
        assert_eq!(leader.delete_snapshots(&[&forged]).await.unwrap_err().kind, ResticErrorKind::Damaged);
        shell("cd ../real; find . -type f | while read file; do test -e $OLDPWD/$file; done");
    }
}
