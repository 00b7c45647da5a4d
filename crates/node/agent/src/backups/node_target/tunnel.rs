use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use axum::http::{HeaderMap, Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use data_encoding::BASE64;
use hyper::body::Incoming;
use hyper::service::service_fn;
use icefield_client::{Http, HttpOptions, send_untrusted};
use icefield_listen::{ConnectionSlot, Host, HttpService, Limits, NewClient};
use icefield_pki::LocalToken;
use icefield_plan::RepositoryId;
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::repository::RestPath;
use super::server::PATH_PREFIX;
use crate::Security;

/// The time to wait for the target to respond, and to receive the node config with the grant.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The time after which the client is replaced. A backup may outlast the node's certificate.
const CLIENT_LIFETIME: Duration = Duration::from_secs(60);

/// The limits for connections. Every user of this machine can open them.
const LIMITS: Limits = Limits {
    connections: 128,
    authentication_timeout: Duration::from_secs(30),
    // Longer than restic keeps an idle connection, so that none is closed just as it is reused.
    head_timeout: Duration::from_secs(120),
    head_bytes: 16 << 10,
    headers: 64,
    buffer: 128 << 10,
    write_timeout: Duration::from_secs(600),
    http2: None,
};

/// A loopback port that leads to one repository on a node. It is closed when this is dropped.
pub(crate) struct Tunnel {
    url: String,
    forwarder: Arc<RestForwarder>,
    _server: JoinSet<()>,
}

/// A failure of the target, which restic sees only as a status code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TunnelFault {
    Full,
    Unreachable(String),
}

impl Tunnel {
    /// Opens a tunnel to `repository` on `node`, which need not have it yet.
    ///
    /// # Errors
    /// The node is unreachable, or does not grant access.
    pub(crate) async fn open(
        security: &Security,
        node: &Name,
        agent_url: &str,
        repository: RepositoryId,
    ) -> io::Result<Self> {
        let forwarder = Arc::new(RestForwarder {
            security: security.clone(),
            node: node.clone(),
            client: Mutex::default(),
            repository_url: format!("{agent_url}{PATH_PREFIX}{repository}"),
            password: LocalToken::generate().map_err(io::Error::other)?,
            fault: Mutex::default(),
        });
        forwarder.wait_for_grant().await.map_err(|error| io::Error::other(format!("node {node}: {error}")))?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let url = format!("rest:http://restic:{}@{}/", forwarder.password.reveal(), listener.local_addr()?);
        let host = Arc::new(TunnelHost(Arc::clone(&forwarder)));
        let mut server = JoinSet::new();
        let plain = icefield_listen::Security::Plain;
        server.spawn(icefield_listen::serve(listener, plain, LIMITS, host, std::future::pending()));
        Ok(Self { url, forwarder, _server: server })
    }

    /// Returns the value for `RESTIC_REPOSITORY`. It contains a password.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns a fault if the target has rejected an upload for lack of space, or did not respond to the last request.
    pub(crate) fn fault(&self) -> Option<TunnelFault> {
        self.forwarder.fault.lock().clone()
    }
}

struct RestForwarder {
    security: Security,
    node: Name,
    /// The client for the target, and the time of its creation.
    client: Mutex<Option<(Http, Instant)>>,
    repository_url: String,
    password: LocalToken,
    fault: Mutex<Option<TunnelFault>>,
}

impl RestForwarder {
    fn client(&self) -> reqwest::Client {
        let options = HttpOptions { separate_connections: true, connect: OPEN_TIMEOUT, ..HttpOptions::default() };
        let mut client = self.client.lock();
        client.take_if(|(_, created)| created.elapsed() >= CLIENT_LIFETIME);
        client.get_or_insert_with(|| (self.security.node_http_client(options, &self.node), Instant::now())).0.client()
    }

    async fn wait_for_grant(&self) -> io::Result<()> {
        let start = Instant::now();
        loop {
            let request = self.client().head(format!("{}/config", self.repository_url));
            let response = timeout(OPEN_TIMEOUT, send_untrusted(request)).await?;
            if response.map_err(|error| io::Error::other(root_cause(&error)))?.status() != StatusCode::FORBIDDEN {
                return Ok(());
            }
            if start.elapsed() >= OPEN_TIMEOUT {
                return Err(io::Error::other("access to the repository was denied; check that it reaches the servers"));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn forward(&self, request: Request<Incoming>, slot: &ConnectionSlot) -> Response {
        let (head, body) = request.into_parts();
        if password(&head.headers).as_ref() != Some(&self.password) {
            return StatusCode::UNAUTHORIZED.into_response();
        }
        if slot.authenticate(Some("restic")).is_err() {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
        // With `..`, a request would reach other repositories in this node's name.
        let Some(path) = head.uri.path().strip_prefix('/').and_then(RestPath::parse) else {
            return StatusCode::BAD_REQUEST.into_response();
        };
        let is_upload = head.method == Method::POST;
        let url = format!("{}{}", self.repository_url, head.uri.path());
        let mut request = self.client().request(head.method, url).headers(content_headers(&head.headers));
        if is_upload && path != RestPath::Root {
            request = request.body(reqwest::Body::wrap(body));
        }
        let response = send_untrusted(request).await;
        let mut fault = self.fault.lock();
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                // When restic gives up on a full target, it aborts its other uploads.
                fault.get_or_insert_with(|| TunnelFault::Unreachable(root_cause(&error)));
                return StatusCode::BAD_GATEWAY.into_response();
            }
        };
        let status = response.status();
        if status == StatusCode::INSUFFICIENT_STORAGE {
            *fault = Some(TunnelFault::Full);
        }
        fault.take_if(|fault| matches!(fault, TunnelFault::Unreachable(_)));
        (status, content_headers(response.headers()), Body::from_stream(response.bytes_stream())).into_response()
    }
}

struct TunnelHost(Arc<RestForwarder>);

impl Host for TunnelHost {
    type Body = Body;

    fn accept(&self, NewClient { slot, .. }: NewClient) -> Option<impl HttpService<Body> + use<>> {
        let forwarder = Arc::clone(&self.0);
        Some(service_fn(move |request: Request<Incoming>| {
            let forwarder = Arc::clone(&forwarder);
            let slot = Arc::clone(&slot);
            async move { Ok::<_, Infallible>(forwarder.forward(request, &slot).await) }
        }))
    }
}

fn password(headers: &HeaderMap) -> Option<LocalToken> {
    let credentials = BASE64.decode(headers.get(AUTHORIZATION)?.as_bytes().strip_prefix(b"Basic ")?).ok()?;
    str::from_utf8(&credentials).ok()?.split_once(':')?.1.parse().ok()
}

/// Returns the headers that pass the tunnel. A hostile target must not be able to redirect restic.
fn content_headers(headers: &HeaderMap) -> HeaderMap {
    let passed = [CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE];
    passed.into_iter().filter_map(|name| headers.get(&name).cloned().map(|value| (name, value))).collect()
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
