use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::service::TowerToHyperService;
use icefield_api::{ErrorCode, authorize_local};
use icefield_client::Keyring;
use icefield_cluster::access::{Credentials, Peer};
use icefield_listen::{ConnectionSlot, Host, Http2, HttpService, Limits, NewClient, Security};
use icefield_pki::{Identity, LocalToken};
use icefield_raft::Rpc;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::limits::{AUTHENTICATION_TIMEOUT, HEAD_BYTES, HEAD_TIMEOUT, MAX_CONNECTIONS, MAX_HEADERS, WRITE_TIMEOUT};
use crate::Extras;
use crate::error::ApiError;

/// The maximum number of addresses of servers that are remembered.
const SERVER_ADDRESSES: usize = 32;

/// The limits of connections.
const LIMITS: Limits = Limits {
    connections: MAX_CONNECTIONS,
    authentication_timeout: AUTHENTICATION_TIMEOUT,
    head_timeout: HEAD_TIMEOUT,
    head_bytes: HEAD_BYTES as u32,
    headers: MAX_HEADERS,
    buffer: HEAD_BYTES,
    write_timeout: WRITE_TIMEOUT,
    http2: Some(Http2 {
        streams: 256,
        window: None,
        // Longer than the time between an agent's heartbeats, so that agents get none.
        ping_interval: Duration::from_secs(45),
        ping_timeout: Duration::from_secs(20),
    }),
};

/// Serves connections until `shutdown_signal` is true and in-flight requests have completed. Connections use TLS with the identity in `keyring`, or
/// plain HTTP without one. With `token`, only requests that carry it are admitted. With `runtimes` (control and bulk), only Raft messages
/// are handled on the current runtime.
pub(crate) async fn serve(
    listener: TcpListener,
    keyring: Option<Keyring>,
    token: Option<LocalToken>,
    (router, runtimes): (Router, Option<[Handle; 2]>),
    mut shutdown_signal: watch::Receiver<bool>,
) {
    let security = keyring.as_ref().map_or(Security::Plain, |keyring| Security::Rotating(keyring.server_configs()));
    let (control, bulk) = runtimes.map(|[control, bulk]| (control, bulk)).unzip();
    let host = Arc::new(RouterService { keyring, token, router, control, bulk, servers: Mutex::default() });
    icefield_listen::serve(listener, security, LIMITS, host, async {
        // If the sender was dropped, the server is stopping too.
        drop(shutdown_signal.wait_for(|shutdown_signal| *shutdown_signal).await);
    })
    .await;
}

/// Passes the requests of all connections to the router.
struct RouterService {
    /// Knows which certificates were revoked; `None` without TLS.
    keyring: Option<Keyring>,
    /// The token of a cluster without TLS.
    token: Option<LocalToken>,
    router: Router,
    control: Option<Handle>,
    bulk: Option<Handle>,
    /// The addresses from which servers have connected recently, the newest last.
    servers: Mutex<VecDeque<IpAddr>>,
}

/// Passes the requests of one connection to the router, with the [`Peer`] that sends them. Until the peer has authenticated, they also
/// carry the connection's [`ConnectionSlot`].
struct Requests {
    peer: Arc<Peer>,
    slot: Arc<ConnectionSlot>,
    token: Option<LocalToken>,
    router: TowerToHyperService<Router>,
    /// The runtime for all requests but those of Raft; `None` if the connection is not on Raft's runtime.
    control: Option<Handle>,
}

impl Host for RouterService {
    type Body = Body;

    fn bulk_runtime(&self, address: IpAddr) -> Option<&Handle> {
        if !self.servers.lock().contains(&address) { self.bulk.as_ref() } else { None }
    }

    fn accept(&self, NewClient { address, chain, slot }: NewClient) -> Option<impl HttpService<Body> + use<>> {
        let presented = match &chain {
            Some(chain) => Credentials::from(chain),
            None if self.keyring.is_none() => Credentials::Plain,
            None => Credentials::Nothing,
        };
        // The certificate of a removed machine remains valid until it expires, but must not get a slot that is kept
        // for known machines.
        let member = chain.as_ref().zip(self.keyring.as_ref()).and_then(|(chain, keyring)| keyring.member(chain));
        if let Some(Identity::Server(_)) = member {
            let mut servers = self.servers.lock();
            servers.retain(|known| *known != address);
            servers.push_back(address);
            if servers.len() > SERVER_ADDRESSES {
                servers.pop_front();
            }
        }
        if let Some(identity) = member
            && let Err(full) = claim_slot(&slot, &identity)
        {
            tracing::warn!(throttled = true, %identity, slots = full.slots, "rejected a machine's connection: too many connections");
            return None;
        }
        let peer = Arc::new(Peer { from: address.to_string(), presented });
        let control = if self.bulk_runtime(address).is_none() { self.control.clone() } else { None };
        Some(Requests {
            peer,
            slot,
            token: self.token.clone(),
            router: TowerToHyperService::new(self.router.clone()),
            control,
        })
    }
}

/// Gives the connection of a machine its slot. Servers may have any number of connections, because they forward the
/// requests of others.
fn claim_slot(slot: &ConnectionSlot, identity: &Identity) -> Result<(), icefield_listen::Full> {
    match identity {
        Identity::Server(_) => slot.authenticate(None),
        Identity::Node(_) => slot.authenticate(Some(&identity.to_string())),
    }
}

/// Turns the password of `Authorization: Basic` into a bearer token, because Nix can send nothing else. Browsers never store such a
/// password, since no response asks for one.
fn accept_basic_credentials(headers: &mut HeaderMap) {
    let bearer = headers.get(AUTHORIZATION).and_then(|value| {
        let credentials = data_encoding::BASE64.decode(value.as_bytes().strip_prefix(b"Basic ")?).ok()?;
        let (_user, password) = str::from_utf8(&credentials).ok()?.split_once(':')?;
        HeaderValue::try_from(format!("Bearer {password}")).ok()
    });
    if let Some(bearer) = bearer {
        headers.insert(AUTHORIZATION, bearer);
    }
}

impl Service<Request<Incoming>> for Requests {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        accept_basic_credentials(request.headers_mut());
        if let Some(token) = &self.token
            && let Err(rejection) = authorize_local(token, request.headers())
            // A browser has no token before it has the page.
            && !(rejection.code == ErrorCode::Unauthenticated && Extras::is_page(request.uri().path()))
        {
            return Box::pin(std::future::ready(Ok(ApiError::from(rejection).into_response())));
        }
        let extensions = request.extensions_mut();
        extensions.insert(Arc::clone(&self.peer));
        if !self.slot.is_authenticated() {
            extensions.insert(Arc::clone(&self.slot));
        }
        let uri = request.uri().clone();
        // The query and the headers stay out of the span: they can hold tokens and users' search terms.
        let span = tracing::info_span!("request", method = %request.method(), path = %uri.path());
        let response = AssertUnwindSafe(self.router.call(request)).catch_unwind();
        let control = if Rpc::ALL.iter().all(|rpc| rpc.path() != uri.path()) { self.control.as_ref() } else { None };
        let response =
            response.map(move |response| response.unwrap_or_else(|_| Ok(panicked(uri.path())))).instrument(span);
        let Some(control) = control else { return Box::pin(response) };
        // Dropping the set ends the handler, as when a client hangs up on any other request.
        let mut handler = JoinSet::new();
        handler.spawn_on(response, control);
        Box::pin(async move {
            handler
                .join_next()
                .await
                .and_then(Result::ok)
                .unwrap_or_else(|| Ok(ApiError::shutting_down().into_response()))
        })
    }
}

/// Returns the response to a request whose handler has panicked.
fn panicked(path: &str) -> Response<Body> {
    tracing::error!(path, "a request handler panicked; this is a bug in Icefield");
    ApiError::new(ErrorCode::Internal, "internal server error; see the server log").into_response()
}

#[cfg(test)]
mod tests {
    use axum::http::Extensions;
    use axum::routing::get;
    use icefield_api::ErrorBody;
    use icefield_client::{HttpOptions, KeyringContent};
    use icefield_pki::{Bundle, CertificateAuthority, Credential, ExpectedPeer, KeyPair};
    use icefield_spec::Name;

    use super::*;
    use crate::clock::Clock;

    #[tokio::test]
    async fn a_removed_server_counts_as_unauthenticated() {
        async fn is_unauthenticated(extensions: Extensions) -> String {
            extensions.get::<Arc<ConnectionSlot>>().is_some().to_string()
        }
        let name = |text| Name::new(text).unwrap();
        let now = Clock::start().now();
        let authority = CertificateAuthority::create(&name("shop"), now).unwrap();
        let [own, other, removed] = ["s1", "s2", "s3"].map(|text| {
            let key = KeyPair::generate().unwrap();
            let identity = Identity::Server(name(text));
            let chain = authority.issue(&key.request().unwrap(), &identity, Duration::from_secs(600), now).unwrap();
            Credential::new(chain, key).unwrap()
        });
        let mut content = KeyringContent::new(Bundle::from(&authority), Some(own));
        content.policy.revoked.revoke(removed.identity().clone(), removed.chain().starts());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let (_ending, shutdown_signal) = watch::channel(false);
        let router = Router::new().route("/", get(is_unauthenticated));
        let serving = tokio::spawn(serve(listener, Some(Keyring::new(content)), None, (router, None), shutdown_signal));
        for (credential, expected) in [(Some(other), "false"), (Some(removed), "true"), (None, "true")] {
            let keyring = Keyring::new(KeyringContent::new(Bundle::from(&authority), credential));
            let http = keyring.http(HttpOptions::default(), ExpectedPeer::Server);
            let response = http.client().get(&url).send().await.unwrap();
            assert_eq!(response.text().await.unwrap(), expected);
        }
        serving.abort();
    }

    #[tokio::test]
    async fn a_handler_that_panics_harms_nobody_else() {
        async fn panics() -> &'static str {
            panic!("on purpose")
        }
        let router = Router::new().route("/panics", get(panics)).route("/works", get(|| async { "ok" }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (shutting_down, shutdown_signal) = watch::channel(false);
        let serving = tokio::spawn(serve(listener, None, None, (router, None), shutdown_signal));
        let http = icefield_client::Http::new(Default::default(), None).client();
        for _ in 0..3 {
            let response = http.get(format!("{url}/panics")).send().await.unwrap();
            assert_eq!(response.status(), 500);
            assert_eq!(response.json::<ErrorBody>().await.unwrap().code, ErrorCode::Internal);
            assert_eq!(http.get(format!("{url}/works")).send().await.unwrap().text().await.unwrap(), "ok");
        }
        shutting_down.send_replace(true);
        serving.await.unwrap();
    }
}
