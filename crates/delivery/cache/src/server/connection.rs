use std::convert::Infallible;
use std::sync::Arc;

use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use icefield_api::authorize_local;
use icefield_client::Keyring;
use icefield_listen::{Host, Http2, HttpService, NewClient, network};
use icefield_pki::LocalToken;
use tokio::net::TcpListener;
use tracing::Instrument as _;

use super::client_limits::ClientLimitTable;
use super::limits::{
    CLIENT_SHARE_DIVISOR, FIRST_REQUEST_TIMEOUT, HEADER_TIMEOUT, MAX_CONCURRENT_STREAMS, MAX_HEADER_BYTES, MAX_HEADERS,
    READ_BUFFER_SIZE,
};
use super::response::Rejection;
use super::route::Service;
use super::{Body, Cache, Security};

/// Serves connections until `end` completes, then drains in-flight requests.
pub(super) async fn serve(listener: TcpListener, security: Security, cache: Arc<Cache>, end: impl Future<Output = ()>) {
    let members = if let Security::Members(keyring) = &security { Some(keyring.clone()) } else { None };
    let token = if let Security::Local(token) = &security { Some(token.clone()) } else { None };
    let security = match security {
        Security::Plain | Security::Local(_) => icefield_listen::Security::Plain,
        Security::Members(keyring) => icefield_listen::Security::Rotating(keyring.server_configs()),
        Security::Certificate(config) => icefield_listen::Security::Certificate(config),
    };
    let stall_timeout = cache.limits.stall_timeout;
    let limits = icefield_listen::Limits {
        connections: cache.limits.connections,
        authentication_timeout: FIRST_REQUEST_TIMEOUT,
        head_timeout: HEADER_TIMEOUT,
        head_bytes: MAX_HEADER_BYTES as u32,
        headers: MAX_HEADERS,
        buffer: READ_BUFFER_SIZE,
        write_timeout: stall_timeout,
        http2: Some(Http2 {
            streams: MAX_CONCURRENT_STREAMS,
            window: None,
            ping_interval: stall_timeout,
            ping_timeout: stall_timeout,
        }),
    };
    // With a local token, all nodes are on one machine and count as one client, so that client may use everything.
    let clients = ClientLimitTable::new(&cache.limits, if token.is_some() { 1 } else { CLIENT_SHARE_DIVISOR });
    let host = Authenticator { members, token, service: Arc::new(Service::new(cache, clients)) };
    icefield_listen::serve(listener, security, limits, Arc::new(host), end).await;
}

/// Authenticates clients.
struct Authenticator {
    /// The keyring that recognises nodes and servers of the cluster, if only those may connect.
    members: Option<Keyring>,
    /// The token that every request must carry, if there is one.
    token: Option<LocalToken>,
    service: Arc<Service>,
}

impl Host for Authenticator {
    type Body = Body;

    fn accept(&self, NewClient { address, chain, slot }: NewClient) -> Option<impl HttpService<Body> + use<>> {
        let (owner, shown) = match (&self.members, chain) {
            (Some(members), shown) => {
                let Some((member, chain)) = shown.and_then(|chain| Some((members.member(&chain)?, chain))) else {
                    tracing::debug!(%address, "rejected connection: client is not a node or server of this cluster");
                    return None;
                };
                (member.to_string(), Some((members.clone(), chain)))
            }
            (None, Some(chain)) => (chain.identity().to_string(), None),
            (None, None) => (network(address).to_string(), None),
        };
        let service = Arc::clone(&self.service);
        let token = self.token.clone();
        let client = service.clients.find(&owner);
        Some(service_fn(move |request: Request<Incoming>| {
            let service = Arc::clone(&service);
            let client = Arc::clone(&client);
            let rejection = match (&token, &shown) {
                (Some(token), _) => authorize_local(token, request.headers()).err().map(Rejection::from),
                // The machine may have been removed after it connected.
                (None, Some((members, chain))) if members.member(chain).is_none() => Some(Rejection::removed()),
                (None, _) => None,
            };
            // A connection stays open only once it has authenticated.
            let kept = rejection.is_some() || slot.is_authenticated() || slot.authenticate(Some(&owner)).is_ok();
            let rejection = rejection.or_else(|| (!kept).then(Rejection::busy));
            // Record only the path: headers and the query string may carry credentials.
            let span = tracing::info_span!("cache_request", client = %address, method = %request.method(), path = request.uri().path());
            async move {
                Ok::<_, Infallible>(match rejection {
                    Some(rejection) => rejection.into_response(),
                    None => service.handle(request, &client).await,
                })
            }
            .instrument(span)
        }))
    }

    fn on_idle(&self) {
        let cache = &self.service.cache;
        if let Some(store) = cache.store.as_ref()
            && cache.limits.clear_when_idle
        {
            store.forget();
        }
    }
}
