//! Access to the repositories on a node, through mTLS.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Method;
use icefield_api::SERVER_REPOSITORIES_PATH;
use icefield_client::{HttpOptions, Keyring, KeyringContent};
use icefield_lab::SmallDisk;
use icefield_pki::{Bundle, CertificateAuthority, Credential, ExpectedPeer, Identity, KeyPair};
use icefield_plan::{RepositoryAccess, RepositoryId};
use icefield_runtime::data::DataDir;
use icefield_runtime::time::unix_time;
use icefield_spec::Name;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::{NodeTargetServer, PATH_PREFIX};
use crate::Security;

/// The node `target`, which grants the nodes `writer` and `reader` access to one repository.
struct TestTarget {
    disk: SmallDisk,
    _root: TempDir,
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
            _root: root,
        };
        let nodes = [(name("writer"), RepositoryAccess::Append), (name("reader"), RepositoryAccess::Read)];
        target.server.set_grants(&[(target.id, nodes.into())].into());
        let security = Security::Tls(target.keyring("target"));
        let routes = (target.server.server_routes(), target.server.peer_routes());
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

    async fn status(&self, node: &str, method: Method, path: &str, body: Vec<u8>) -> u16 {
        let http = self.keyring(node).http(HttpOptions::default(), ExpectedPeer::Node(name("target")));
        http.client().request(method, format!("{}{path}", self.url)).body(body).send().await.unwrap().status().as_u16()
    }
}

/// The SHA-256 hash of `content`.
const HASH: &str = "ed7002b439e9ac845f22357d822bac1444730fbdb6016d3ec9432297b9ec9f73";

#[tokio::test]
async fn a_node_gets_only_the_access_that_it_was_granted() {
    let target = TestTarget::start().await;
    let root = format!("{PATH_PREFIX}{}/", target.id);
    let config = format!("{root}config");
    let snapshot = format!("{root}snapshots/{HASH}");
    let other = format!("{PATH_PREFIX}{}/config", RepositoryId::derive(&"other"));
    let as_server = snapshot.replace(PATH_PREFIX, SERVER_REPOSITORIES_PATH);
    for (node, method, path, expected) in [
        ("writer", Method::POST, &snapshot, 404),
        ("reader", Method::POST, &root, 403),
        ("writer", Method::POST, &root, 200),
        ("writer", Method::POST, &config, 200),
        ("writer", Method::POST, &config, 403),
        ("writer", Method::POST, &snapshot, 200),
        ("writer", Method::DELETE, &snapshot, 403),
        ("writer", Method::DELETE, &as_server, 403),
        ("writer", Method::GET, &other, 403),
        ("reader", Method::POST, &snapshot, 403),
        ("reader", Method::GET, &snapshot, 200),
        ("unauthorized", Method::GET, &snapshot, 403),
    ] {
        let status = target.status(node, method.clone(), path, "content".into()).await;
        assert_eq!(status, expected, "{node}: {method} {path}");
    }
    target.server.set_grants(&BTreeMap::new());
    assert_eq!(target.status("writer", Method::GET, &snapshot, Vec::new()).await, 403);
}

#[tokio::test]
async fn pack_files_leave_space_for_deleting_snapshots() {
    let target = TestTarget::start().await;
    let post = async |path: &str| {
        target.status("writer", Method::POST, &format!("{PATH_PREFIX}{}/{path}", target.id), "content".into()).await
    };
    assert_eq!(post("").await, 200);
    target.disk.occupy(40 << 20);
    assert_eq!(post(&format!("data/{HASH}")).await, 507);
    assert_eq!(post(&format!("locks/{HASH}")).await, 200);
}
