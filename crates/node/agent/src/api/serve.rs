use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request as AxumRequest, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response as AxumResponse;
use axum::{Extension, Router};
use futures_util::StreamExt as _;
use hyper::body::Incoming;
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::service::TowerToHyperService;
use icefield_api::{ErrorCode, authorize_local};
use icefield_client::Keyring;
use icefield_listen::{ConnectionSlot, Host, HttpService, Limits, NewClient, network};
use icefield_pki::{Chain, Identity, LocalToken};
use icefield_spec::Name;
use tokio::net::TcpListener;

use super::known_servers::KnownServers;
use super::routes::error_response;
use crate::Security;
use crate::volumes::routes::RequestingNode;

/// The limits for connections. Only servers and nodes of the cluster pass the handshake, and each request that they forward has its own connection.
const LIMITS: Limits = Limits {
    connections: 512,
    authentication_timeout: Duration::from_secs(5),
    head_timeout: Duration::from_secs(30),
    head_bytes: 16 << 10,
    headers: 64,
    buffer: 16 << 10,
    // A client that follows a log may stop reading for a while. The server in between then does not read either.
    write_timeout: Duration::from_secs(3600),
    http2: None,
};

/// Serves the API of the agent of `node` until it is cancelled: the first router to servers of the cluster, and the second one to its
/// other nodes. `servers` are the URLs of servers that the user gave.
pub(crate) async fn serve(
    listener: TcpListener,
    security: Security,
    servers: Vec<String>,
    node: Name,
    (router, peer_routes): (Router, Router),
) {
    let (security, keyring, router) = match security {
        Security::Tls(keyring) => {
            let servers = Arc::new(KnownServers::new(keyring.clone(), servers));
            let router = router.layer(from_fn_with_state(servers, authenticate_server));
            let peer_routes = peer_routes.layer(from_fn_with_state(keyring.clone(), authenticate_node));
            let router = router.merge(peer_routes);
            (icefield_listen::Security::Rotating(keyring.server_configs()), Some(keyring), router)
        }
        Security::Plain(token) => {
            let token = token.of_node(node.as_str());
            let router = router.merge(peer_routes.layer(Extension(RequestingNode(None))));
            (icefield_listen::Security::Plain, None, router.layer(from_fn_with_state(token, admit)))
        }
    };
    let host = Arc::new(ApiHost { keyring, router });
    icefield_listen::serve(listener, security, LIMITS, host, std::future::pending()).await;
}

/// Accepts a server only if it is still a cluster member. It may have been removed since it connected.
async fn authenticate_server(
    State(servers): State<Arc<KnownServers>>,
    request: AxumRequest,
    next: Next,
) -> AxumResponse {
    let connection = request.extensions().get::<Arc<Connection>>();
    let certificate = match connection.and_then(|connection| connection.certificate.clone()) {
        Some(certificate) if servers.includes(&certificate).await => certificate,
        _ => {
            return error_response(
                ErrorCode::Forbidden,
                "permission denied: only the cluster's servers may call the agent API",
            );
        }
    };
    let admits = move || servers.is_valid(&certificate);
    let response = next.run(request).await;
    // A log may be followed for days, so this is checked again for every chunk of it.
    match hyper::body::Body::size_hint(response.body()).exact() {
        Some(_) => response,
        None => response.map(|body| Body::from_stream(body.into_data_stream().take_while(move |_| ready(admits())))),
    }
}

/// Authenticates a node of the cluster, and attaches its name to the request.
async fn authenticate_node(State(keyring): State<Keyring>, mut request: AxumRequest, next: Next) -> AxumResponse {
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    let certificate = connection.as_ref().and_then(|connection| connection.certificate.as_ref());
    match certificate.and_then(|certificate| keyring.member(certificate)) {
        Some(Identity::Node(node)) => {
            request.extensions_mut().insert(RequestingNode(Some(node)));
            next.run(request).await
        }
        _ => error_response(ErrorCode::Forbidden, "permission denied: only the cluster's nodes may call this endpoint"),
    }
}

/// Admits only requests with the agent's token, in a cluster without TLS.
async fn admit(State(token): State<LocalToken>, request: AxumRequest, next: Next) -> AxumResponse {
    if let Err(rejection) = authorize_local(&token, request.headers()) {
        return error_response(rejection.code, rejection.message);
    }
    if let Some(connection) = request.extensions().get::<Arc<Connection>>()
        && connection.slot.authenticate(Some(&connection.owner)).is_err()
    {
        // The connection still counts as unauthenticated, and is closed soon.
        tracing::debug!("connection limit reached; the connection will be closed");
    }
    next.run(request).await
}

struct ApiHost {
    /// The keyring that knows the cluster's members; `None` without TLS.
    keyring: Option<Keyring>,
    router: Router,
}

/// The connection of a request.
struct Connection {
    slot: Arc<ConnectionSlot>,
    /// The client whose connection limit this counts against.
    owner: String,
    /// The client's certificate; `None` without TLS.
    certificate: Option<Chain>,
}

/// Handles the requests of one connection.
struct Requests {
    connection: Arc<Connection>,
    router: TowerToHyperService<Router>,
}

impl Host for ApiHost {
    type Body = Body;

    fn accept(&self, NewClient { address, chain, slot }: NewClient) -> Option<impl HttpService<Body> + use<>> {
        let owner = match &self.keyring {
            None => network(address).to_string(),
            Some(keyring) => {
                let member = keyring.member(chain.as_ref()?)?.to_string();
                if let Err(full) = slot.authenticate(Some(&member)) {
                    tracing::warn!(
                        throttled = true,
                        member,
                        slots = full.slots,
                        "connection rejected: too many connections"
                    );
                    return None;
                }
                member
            }
        };
        let connection = Arc::new(Connection { slot, owner, certificate: chain });
        Some(Requests { connection, router: TowerToHyperService::new(self.router.clone()) })
    }
}

impl Service<Request<Incoming>> for Requests {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = <TowerToHyperService<Router> as Service<Request<Incoming>>>::Future;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        request.extensions_mut().insert(Arc::clone(&self.connection));
        self.router.call(request)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{SystemTime, UNIX_EPOCH};

    use axum::routing::get;
    use futures_util::stream::unfold;
    use icefield_api::KnownServer;
    use icefield_client::{HttpOptions, KeyringContent};
    use icefield_pki::{Bundle, CertificateAuthority, Credential, ExpectedPeer, KeyPair};
    use icefield_spec::Timestamp;

    use super::*;

    #[tokio::test]
    async fn a_server_that_is_removed_loses_the_connections_that_it_has() {
        let name = |text| Name::new(text).unwrap();
        let now = Timestamp::EPOCH + SystemTime::now().duration_since(UNIX_EPOCH).unwrap().into();
        let authority = CertificateAuthority::create(&name("shop"), now).unwrap();
        let issue = |identity: Identity| {
            let key = KeyPair::generate().unwrap();
            let chain = authority.issue(&key.request().unwrap(), &identity, Duration::from_secs(600), now).unwrap();
            Credential::new(chain, key).unwrap()
        };
        let node = issue(Identity::Node(name("n1")));
        let s3 = issue(Identity::Server(name("s3")));
        let revoked = s3.identity().clone();
        let starts = s3.chain().starts();
        let content = |credential| KeyringContent::new(Bundle::from(&authority), Some(credential));
        let servers = vec![KnownServer { name: "s3".into(), url: String::new(), key: Some(s3.chain().key()) }];
        let keyring = Keyring::new(KeyringContent { servers, ..content(node) });
        // This log always has new output.
        let log = async || {
            Body::from_stream(unfold((), async |()| {
                tokio::time::sleep(Duration::from_millis(10)).await;
                Some((Ok::<_, Infallible>("line\n"), ()))
            }))
        };
        let router = Router::new().route("/", get(async || "ok")).route("/log", get(log));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let serving = tokio::spawn(serve(
            listener,
            Security::Tls(keyring.clone()),
            Vec::new(),
            name("n1"),
            (router, Router::new()),
        ));
        let client = Keyring::new(content(s3)).http(HttpOptions::default(), ExpectedPeer::Node(name("n1"))).client();
        let ask = async || {
            let response = client.get(&url).send().await.unwrap();
            (response.status().as_u16(), response.text().await.unwrap().len())
        };
        assert_eq!(ask().await, (200, 2));
        // The client needs time to return the connection to its pool.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let next = Bundle::from(&CertificateAuthority::create(&name("shop"), now).unwrap());
        keyring.update(|content| content.bundle = next);
        assert_eq!(ask().await.0, 403, "its authority is not trusted");
        keyring.update(|content| content.bundle = Bundle::from(&authority));

        let mut followed = client.get(format!("{url}/log")).send().await.unwrap();
        assert!(followed.chunk().await.unwrap().is_some());
        assert_eq!(ask().await, (200, 2));
        tokio::time::sleep(Duration::from_millis(50)).await;

        keyring.update(|content| content.policy.revoked.revoke(revoked, starts));
        assert_eq!(ask().await.0, 403, "over the connection that is there");
        let rest = async { while let Ok(Some(_)) = followed.chunk().await {} };
        tokio::time::timeout(Duration::from_secs(20), rest).await.expect("it still gets the log");
        let reconnected =
            Keyring::new(keyring.content()).http(HttpOptions::default(), ExpectedPeer::Node(name("n1"))).client();
        assert_eq!(reconnected.get(&url).send().await.unwrap().status(), 403, "a node is no server");
        serving.abort();
    }
}
