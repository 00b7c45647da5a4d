//! The real restic, through a tunnel and mTLS.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use axum::Router;
use axum::http::Method;
use icefield_client::{Http, HttpOptions, Keyring, KeyringContent};
use icefield_lab::{SmallDisk, require};
use icefield_pki::{Bundle, CertificateAuthority, Credential, ExpectedPeer, Identity, KeyPair};
use icefield_plan::{RepositoryAccess, RepositoryId};
use icefield_runtime::data::DataDir;
use icefield_runtime::time::unix_time;
use icefield_spec::Name;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::repository::{RestPath, StoredRepository};
use super::server::PATH_PREFIX;
use super::{NodeTargetServer, Tunnel, TunnelFault};
use crate::Security;

/// The node `target`, which grants the nodes `writer` and `reader` access to one repository.
struct TestTarget {
    disk: SmallDisk,
    root: TempDir,
    authority: CertificateAuthority,
    server: NodeTargetServer,
    url: String,
    id: RepositoryId,
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

impl TestTarget {
    async fn start() -> Self {
        let root = TempDir::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Self {
            disk: SmallDisk::mount(&root.path().join("agent"), "350m"),
            authority: CertificateAuthority::create(&name("shop"), unix_time()).unwrap(),
            server: NodeTargetServer::new(&DataDir::new(root.path().join("agent"))),
            url: format!("https://{}", listener.local_addr().unwrap()),
            id: RepositoryId::derive(&"db"),
            root,
        };
        let nodes = [(name("writer"), RepositoryAccess::Write), (name("reader"), RepositoryAccess::Read)];
        target.server.set_grants(&[(target.id, nodes.into())].into());
        let security = Security::Tls(target.keyring("target"));
        let routes = (Router::new(), target.server.peer_routes());
        tokio::spawn(crate::api::serve(listener, security, Vec::new(), name("target"), routes));
        target
    }

    fn keyring(&self, node: &str) -> Keyring {
        let key = KeyPair::generate().unwrap();
        let lifetime = Duration::from_secs(3600);
        let chain = self.authority.issue(&key.request().unwrap(), &Identity::Node(name(node)), lifetime, unix_time());
        let credential = Credential::new(chain.unwrap(), key).unwrap();
        Keyring::new(KeyringContent::new(Bundle::from(&self.authority), Some(credential)))
    }

    async fn tunnel(&self, node: &str) -> Tunnel {
        Tunnel::open(&Security::Tls(self.keyring(node)), &name("target"), &self.url, self.id).await.unwrap()
    }

    async fn restic(&self, repository: &str, arguments: &str) {
        let mut restic = Command::new(require::program("restic"));
        restic.arg("--no-cache").args(arguments.split(' ')).current_dir(&self.root);
        let output = restic.env("RESTIC_REPOSITORY", repository).env("RESTIC_PASSWORD", "key").output().await.unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{arguments}: {output:?}");
    }

    async fn status(&self, node: &str, method: Method, path: &str) -> u16 {
        let http = self.keyring(node).http(HttpOptions::default(), ExpectedPeer::Node(name("target")));
        let request = http.client().request(method, format!("{}{PATH_PREFIX}{path}", self.url));
        request.body("content").send().await.unwrap().status().as_u16()
    }
}

#[tokio::test]
async fn restic_uses_a_node_and_can_read_its_directory() {
    let target = TestTarget::start().await;
    let writer = target.tunnel("writer").await;
    let content = fs::read("/bin/sh").unwrap();
    target.restic(writer.url(), "init").await;
    for content in [&b"old"[..], &content] {
        fs::write(target.root.path().join("rows"), content).unwrap();
        target.restic(writer.url(), "backup rows").await;
    }
    target.restic(writer.url(), "forget --keep-last 1 --prune").await;
    target.restic(target.tunnel("reader").await.url(), "restore latest --target restored").await;
    assert!(fs::read(target.root.path().join("restored/rows")).unwrap() == content);
    target.restic(&format!("agent/backups/{}", target.id), "check --read-data").await;
}

#[tokio::test]
async fn a_node_gets_only_the_access_that_it_was_granted() {
    let target = TestTarget::start().await;
    let root = format!("{}/", target.id);
    let config = format!("{root}config");
    let snapshot = format!("{root}snapshots/{}", "ab".repeat(32));
    let other = format!("{}/config", RepositoryId::derive(&"other"));
    for (node, method, path, expected) in [
        ("writer", Method::POST, &snapshot, 404),
        ("reader", Method::POST, &root, 403),
        ("writer", Method::POST, &root, 200),
        ("writer", Method::POST, &config, 200),
        ("writer", Method::POST, &config, 409),
        ("writer", Method::DELETE, &config, 405),
        ("writer", Method::DELETE, &root, 405),
        ("writer", Method::POST, &snapshot, 200),
        ("writer", Method::GET, &other, 403),
        ("reader", Method::POST, &snapshot, 403),
        ("reader", Method::DELETE, &snapshot, 403),
        ("reader", Method::GET, &snapshot, 200),
        ("unauthorized", Method::GET, &snapshot, 403),
    ] {
        assert_eq!(target.status(node, method.clone(), path).await, expected, "{node}: {method} {path}");
    }
    let tunnel = target.tunnel("writer").await;
    let without_password = format!("http://{}config", tunnel.url().split_once('@').unwrap().1);
    let client = Http::new(HttpOptions::default(), None).client();
    assert_eq!(client.get(without_password).send().await.unwrap().status(), 401);
    target.server.set_grants(&BTreeMap::new());
    assert_eq!(target.status("writer", Method::GET, &snapshot).await, 403);
}

#[tokio::test]
async fn an_upload_that_is_too_large_or_truncated_leaves_nothing() {
    let target = TestTarget::start().await;
    let tunnel = target.tunnel("writer").await;
    let client = Http::new(HttpOptions::default(), None).client();
    let post = async |path: &str, length: usize| {
        let url = format!("{}{path}", tunnel.url().trim_start_matches("rest:"));
        client.post(url).body(vec![1; length]).send().await.unwrap().status()
    };
    let [pack, lock] = ["data", "locks"].map(|directory| format!("{directory}/{}", "ab".repeat(32)));
    assert_eq!(post("", 0).await, 200);
    target.disk.occupy(28 << 20);
    assert_eq!(post(&pack, 16 << 20).await, 507);
    assert_eq!(tunnel.fault(), Some(TunnelFault::Full));
    target.disk.occupy(40 << 20);
    assert_eq!(post(&lock, 100).await, 200, "snapshots can still be deleted");

    target.disk.empty();
    let backups = target.root.path().join("agent/backups");
    let stored = StoredRepository { root: backups.join(target.id.to_string()), uploads: backups.join(".uploads") };
    assert!(stored.store(&RestPath::parse(&pack).unwrap(), &mut &b"half"[..], 8).is_err());
    assert!(stored.list("data").unwrap().is_empty());
    assert_eq!(fs::read_dir(stored.uploads).unwrap().count(), 0);
}
