//! Protocol upgrades (RFC 9110, 7.8), such as WebSocket.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::Body as _;
use hyper::header::{CONNECTION, HeaderValue, UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper::{HeaderMap, Method, Request, Response, Uri, Version};
use hyper_util::rt::TokioIo;

use super::body::Content;
use super::connection::Connection;
use super::headers::{has_token, remove_hop_by_hop, tokens};
use super::incoming::IncomingBody;
use super::rejection::Rejection;
use crate::half_close;

/// A client's request to switch protocols.
pub(super) struct Upgrade {
    client: OnUpgrade,
    protocols: HeaderValue,
    method: Method,
    uri: Uri,
}

/// True if a protocol carries further HTTP requests, which would bypass the routes and mesh rules (h2c smuggling).
fn carries_http(protocol: &[u8]) -> bool {
    let name = protocol.split(|byte| !byte.is_ascii_alphanumeric()).next().unwrap_or_default();
    ["h2c", "h2", "http", "tls"].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Returns the protocols of the `Upgrade` header that may pass, if there are any.
fn allowed_protocols(headers: &HeaderMap) -> Option<HeaderValue> {
    let allowed: Vec<&[u8]> =
        tokens(headers, &UPGRADE).filter(|name| !name.is_empty() && !carries_http(name)).collect();
    if allowed.is_empty() {
        return None;
    }
    HeaderValue::from_bytes(&allowed.join(&b", "[..])).ok()
}

fn announce(headers: &mut HeaderMap, protocols: HeaderValue) {
    // Some programs compare this value case-sensitively.
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocols);
}

impl Upgrade {
    /// Takes the upgrade that a request asks for; `None` if there is none that may pass.
    pub(super) fn take(request: &mut Request<IncomingBody>) -> Option<Box<Self>> {
        let client = request.extensions_mut().remove::<OnUpgrade>()?;
        if request.version() != Version::HTTP_11 || !has_token(request.headers(), &CONNECTION, "upgrade") {
            return None;
        }
        // Some servers, such as uvicorn, parse the body of a declined upgrade as the next request.
        if !request.body().is_end_stream() {
            return None;
        }
        let protocols = allowed_protocols(request.headers())?;
        Some(Box::new(Self { client, protocols, method: request.method().clone(), uri: request.uri().clone() }))
    }

    /// Adds the upgrade to the headers of the upstream request.
    pub(super) fn offer(&self, headers: &mut HeaderMap) {
        announce(headers, self.protocols.clone());
    }

    /// Connects the client to the replica that has sent `response`, a 101.
    ///
    /// # Errors
    /// The replica has named no protocol, or one that may not pass.
    pub(super) fn accept(
        self,
        connection: Arc<Connection>,
        response: &mut Response<Content>,
        half_close_timeout: Option<Duration>,
    ) -> Result<(), Rejection> {
        if tokens(response.headers(), &UPGRADE).any(carries_http) {
            return Err(Rejection::BadResponse);
        }
        let protocols = allowed_protocols(response.headers()).ok_or(Rejection::BadResponse)?;
        remove_hop_by_hop(response.headers_mut());
        announce(response.headers_mut(), protocols);
        connection.is_upgraded.store(true, Relaxed);

        let Self { client, method, uri, .. } = self;
        let replica = hyper::upgrade::on(&mut *response);
        let content = std::mem::replace(response.body_mut(), Content::Fixed(bytes::Bytes::new()));
        let Content::Replica(lease) = content else { return Err(Rejection::BadResponse) };
        let upstream = Arc::clone(&lease.load.0);
        let proxy = Arc::clone(&connection.proxy);
        let owner = (connection.slot.address, Arc::default());
        let busy = connection.slot.busy();
        proxy.spawn_client_task(owner, async move {
            if let Ok((client, replica)) = tokio::try_join!(client, replica) {
                let mut client = TokioIo::new(client);
                let mut replica = TokioIo::new(replica);
                tokio::select! {
                    _ = half_close::relay(&mut client, &mut replica, half_close_timeout) => {}
                    _ = upstream.node_down.wait() => {}
                    () = connection.proxy.table.until(|table| connection.is_revoked(table, (&method, &uri)).then_some(())) => {}
                }
            }
            // Until here it counts as a connection of the client and as load of the replica.
            drop((connection, lease, busy));
        });
        Ok(())
    }
}
