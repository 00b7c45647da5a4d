//! Sticky sessions.
//!
//! A gateway turns a cookie or an address into [`AFFINITY_HEADER`]. Whichever proxy picks the replica, the gateway or the mesh behind it,
//! follows that header, and returns it with the pin of the replica that has responded.

use std::sync::OnceLock;

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE, HeaderName, HeaderValue};
use icefield_spec::{Backend, Sticky};

use super::headers::{self, Client};
use crate::affinity::Affinity;
use crate::table::Rule;

/// The header that carries an [`Affinity`].
pub(super) const AFFINITY_HEADER: HeaderName = HeaderName::from_static("icefield-affinity");

pub(super) fn affinity(headers: &HeaderMap) -> Option<Affinity> {
    Affinity::parse(headers.get(AFFINITY_HEADER)?.as_bytes())
}

pub(super) fn set_affinity(headers: &mut HeaderMap, affinity: &Affinity) {
    headers::set(headers, AFFINITY_HEADER, affinity.to_string());
}

/// Returns the name of the cookie for a route's backends. Routes to the same ones share a session, and others do not overwrite it.
pub(crate) fn cookie_name(backends: &[Backend]) -> String {
    let mut hasher = blake3::Hasher::new();
    for backend in backends {
        let port = backend.port.as_ref().map_or("http", |port| port.as_str());
        hasher.update(format!("{}:{port} ", backend.service).as_bytes());
    }
    format!("icefield-{}", &hasher.finalize().to_hex()[..8])
}

/// Adds the client's session to a request, and returns it; `None` unless the route is sticky.
pub(super) fn begin(rule: &Rule, client: Client, request: &mut HeaderMap) -> Option<Affinity> {
    let session = match rule.route.sticky? {
        Sticky::Ip => Affinity::of_address(client.address),
        Sticky::Cookie => from_cookie(request, &rule.cookie_name).unwrap_or_else(Affinity::random),
    };
    set_affinity(request, &session);
    Some(session)
}

/// Takes the pin from a response. Returns the cookie to set, if `session` is new or has moved.
pub(super) fn finish(rule: &Rule, client: Client, session: &Affinity, response: &mut HeaderMap) -> Option<HeaderValue> {
    let pinned = Affinity::parse(response.remove(AFFINITY_HEADER)?.as_bytes())?;
    if rule.route.sticky != Some(Sticky::Cookie) || pinned == *session {
        return None;
    }
    // The cookie grants nothing, and cross-site clients need it too. Browsers allow that only with TLS.
    let scope = if client.is_secure { "Secure; SameSite=None" } else { "SameSite=Lax" };
    HeaderValue::try_from(format!("{}={pinned}; Path=/; HttpOnly; {scope}", rule.cookie_name)).ok()
}

/// Keeps a connection on one replica from its first NTLM or Negotiate request on. `login` belongs to the connection.
pub(super) fn follow_login(login: &OnceLock<Affinity>, request: &mut HeaderMap) {
    if headers::has_connection_auth(request, &AUTHORIZATION) {
        let session = login.get_or_init(|| affinity(request).unwrap_or_else(Affinity::random));
        set_affinity(request, session);
    } else if let Some(session) = login.get()
        // A CDN's connection also carries the sessions of other clients.
        && !request.contains_key(AFFINITY_HEADER)
    {
        set_affinity(request, session);
    }
}

fn from_cookie(request: &HeaderMap, name: &str) -> Option<Affinity> {
    let mut cookies = request.get(COOKIE)?.as_bytes().split(|byte| *byte == b';');
    cookies.find_map(|cookie| Affinity::parse(cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=")?))
}
