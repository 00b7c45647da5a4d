//! Request handling in a gateway (ingress): applies the rules of the matching route.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hyper::body::Body as _;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use icefield_listen::Busy;
use icefield_spec::{Bytes, Route, RouteAction};

use super::body::{Content, RequestBody, ResponseBody};
use super::connection::{Connection, Role};
use super::headers::{self, Client, FORWARDED_PREFIX};
use super::http1::close_after;
use super::incoming::IncomingBody;
use super::rejection::{Rejection, grpc_deadline_exceeded, page, redirect};
use super::upgrade::Upgrade;
use super::upstream::{self, Upstream};
use super::{auth, compress, mesh, sticky, target};
use crate::limits::Permit;
use crate::table::{Auth, Rule, Table};

/// The path prefix of ACME HTTP-01 challenges (RFC 8555, 8.3).
const ACME_PATH: &str = "/.well-known/acme-challenge/";

/// One request, from its head to the end of its response. Dropping it writes its line of the access log.
pub(super) struct Exchange {
    connection: Arc<Connection>,
    client: Client,
    authority: Option<Authority>,
    /// The request, if it is to be logged.
    logged: Option<Box<(Method, Uri, Version)>>,
    /// The request, if a mesh policy change can revoke it.
    revocable: Option<Box<(Method, Uri)>>,
    start: Instant,
    /// The response status; `None` if the client disconnected first.
    status: Option<StatusCode>,
    replica: Option<SocketAddr>,
    /// The number of response body bytes sent so far.
    pub(super) bytes: u64,
    /// True if the response body has started, but not ended.
    pub(super) is_truncated: bool,
    is_waiting: bool,
    is_unread: bool,
    /// The concurrency permit of an HTTP/2 request.
    stream: Option<Permit>,
    /// Protects the connection from eviction.
    pub(super) busy: Option<Busy>,
}

/// Handles a request.
pub(super) async fn handle(
    connection: Arc<Connection>,
    mut request: Box<Request<IncomingBody>>,
) -> Result<Response<ResponseBody>, Infallible> {
    let table = connection.proxy.table();
    let version = request.version();
    let is_head = request.method() == Method::HEAD;
    let is_grpc = headers::is_grpc(&*request);
    // Health checks often omit the host, which HTTP/1.0 allows. The upstream request is HTTP/1.1, and needs one.
    if version == Version::HTTP_10 {
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_static("localhost"));
    }
    let mut exchange = Exchange::new(connection, &table, &request);
    exchange.set_waiting(true);
    let mut response = exchange.respond(table, request).await.unwrap_or_else(Rejection::into_response);
    exchange.set_waiting(false);
    exchange.set_unread(true);
    exchange.status = Some(response.status());
    correct_length(&mut response, is_head);
    if is_grpc && response.status() == StatusCode::GATEWAY_TIMEOUT && matches!(response.body(), Content::Fixed(_)) {
        response = grpc_deadline_exceeded();
    }
    // The upstream's HTTP version is not forwarded.
    *response.version_mut() = Version::HTTP_11;
    if version < Version::HTTP_2 && !response.status().is_informational() && exchange.connection.proxy.is_draining() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|content| ResponseBody::new(content, exchange)))
}

/// Makes `Content-Length` consistent with the body. HTTP/2 clients reject mismatches that HTTP/1.1 clients tolerate.
fn correct_length(response: &mut Response<Content>, is_head: bool) {
    let has_no_body = is_head || response.status() == StatusCode::NOT_MODIFIED;
    let is_fixed = matches!(response.body(), Content::Fixed(_));
    let length = response.body().size_hint().exact();
    if response.status() == StatusCode::NO_CONTENT || response.status().is_informational() {
        response.headers_mut().remove(CONTENT_LENGTH);
    } else if let Some(length) = length
        && (is_fixed || !has_no_body && response.headers().contains_key(CONTENT_LENGTH))
    {
        headers::set(response.headers_mut(), CONTENT_LENGTH, length);
    }
    if is_head && is_fixed {
        *response.body_mut() = Content::Fixed(bytes::Bytes::new());
    }
}

impl Exchange {
    fn new(connection: Arc<Connection>, table: &Table, request: &Request<IncomingBody>) -> Self {
        let method = request.method();
        let uri = request.uri();
        let peer = Client { address: connection.slot.address, is_secure: connection.is_secure };
        Self {
            revocable: matches!(connection.role, Role::Inbound(_)).then(|| Box::new((method.clone(), uri.clone()))),
            busy: connection.slot.busy(),
            connection,
            client: peer.resolve_forwarded(&table.gateway.trusted_proxies, request.headers()),
            authority: target::authority(request),
            logged: table.gateway.access_log.then(|| Box::new((method.clone(), uri.clone(), request.version()))),
            start: Instant::now(),
            status: None,
            replica: None,
            bytes: 0,
            is_truncated: false,
            is_waiting: false,
            is_unread: false,
            stream: None,
        }
    }

    /// True if the request was revoked, so the response must be aborted.
    pub(super) fn is_revoked(&self) -> bool {
        let connection = &self.connection;
        self.revocable
            .as_deref()
            .is_some_and(|(method, uri)| connection.is_revoked(&connection.proxy.table(), (method, uri)))
    }

    /// Records progress, and whether the exchange now waits for the upstream or for the client.
    pub(super) fn set_waiting(&mut self, for_replica: bool) {
        self.connection.progress.fetch_add(1, Relaxed);
        match (std::mem::replace(&mut self.is_waiting, for_replica), for_replica) {
            (false, true) => self.connection.waiting.fetch_add(1, Relaxed),
            (true, false) => self.connection.waiting.fetch_sub(1, Relaxed),
            _ => return,
        };
    }

    /// Records whether response data is buffered, waiting for the client to read it.
    pub(super) fn set_unread(&mut self, is_unread: bool) {
        match (std::mem::replace(&mut self.is_unread, is_unread), is_unread) {
            (false, true) => self.connection.slot.unread.fetch_add(1, Relaxed),
            (true, false) => self.connection.slot.unread.fetch_sub(1, Relaxed),
            _ => return,
        };
    }

    async fn respond(
        &mut self,
        table: Arc<Table>,
        request: Box<Request<IncomingBody>>,
    ) -> Result<Response<Content>, Rejection> {
        // A client retries a request whose connection closes before the response, so no replica may see this one.
        if self.busy.as_ref().is_some_and(Busy::is_too_late) {
            return Err(Rejection::Unreachable);
        }
        if request.version() == Version::HTTP_2 {
            let stream = self.connection.proxy.streams.take_stream(&self.connection.slot, &table.gateway);
            if stream.is_none() || self.connection.is_abusive() {
                return Err(Rejection::RateLimited(Duration::ZERO));
            }
            self.stream = stream;
        }
        if headers::has_unknown_coding(request.headers()) {
            return Err(Rejection::Malformed);
        }
        if !matches!(self.connection.role, Role::Gateway) {
            return mesh::respond(&self.connection, table, request).await;
        }
        if request.method() == Method::CONNECT {
            return Err(Rejection::Malformed);
        }
        let authority = self.authority.as_ref().ok_or(Rejection::Malformed)?;
        let host = target::host(authority);
        let path = request.uri().path();
        if let Some(respond) =
            path.strip_prefix(ACME_PATH).and_then(|token| table.certificates.http_challenges.get(token))
        {
            return Ok(page(200, respond.clone()));
        }
        // This asks about the server itself (RFC 9110, 9.3.7), as some health checks do.
        if path == "*" && request.method() == Method::OPTIONS {
            return Ok(page(200, String::new()));
        }
        let lenient = target::normalized_path(path).ok_or(Rejection::Malformed)?;
        let rule = Arc::clone(table.find(&host, path).ok_or(Rejection::NoRoute)?);
        if lenient != path && !table.find(&host, &lenient).is_some_and(|other| Arc::ptr_eq(other, &rule)) {
            return Err(Rejection::Malformed);
        }
        if let Some(port) = self.connection.proxy.https_port
            && !self.client.is_secure
            && !table.gateway.allow_http
        {
            let port = if port == 443 { String::new() } else { format!(":{port}") };
            return Ok(redirect(308, format!("https://{host}{port}{}", path_and_query(request.uri()))));
        }
        let admitted = self.admit(&table, &rule, &request);
        // A slow request must not keep all routes of an old table in memory.
        drop(table);
        let accepts_gzip =
            rule.route.compress && request.method() != Method::HEAD && compress::accepts_gzip(request.headers());
        let mut cookies = Vec::new();
        let respond = match admitted {
            Ok(()) => self.dispatch(&rule, request, &mut cookies).await,
            Err(rejection) => Err(rejection),
        };
        let is_unreachable = matches!(respond, Err(Rejection::Unreachable));
        let mut response = match (respond, &rule.route.fallback) {
            (Err(Rejection::Unreachable), Some(fallback)) => page(fallback.status, fallback.text.clone()),
            (respond, _) => respond.unwrap_or_else(Rejection::into_response),
        };
        // A fallback page can have any status, but still counts as an error.
        let status = if is_unreachable { StatusCode::SERVICE_UNAVAILABLE } else { response.status() };
        rule.counters.iter().for_each(|counter| counter.count(status));
        headers::change(response.headers_mut(), &rule.response_headers);
        auth::add_cookies(response.headers_mut(), cookies);
        Ok(if rule.route.compress { compress::compress(response, accepts_gzip) } else { response })
    }

    /// Applies the rules that need only the request head. They run before authentication, so that the rate limit also covers password
    /// guessing.
    fn admit(&self, table: &Table, rule: &Rule, request: &Request<IncomingBody>) -> Result<(), Rejection> {
        if !rule.route.clients.admit(self.client.address) {
            return Err(Rejection::Forbidden);
        }
        if let Some(limit) = rule.route.rate_limit {
            table.rates.count(rule.key, limit, self.client.address, self.start).map_err(Rejection::RateLimited)?;
        }
        let is_full = |balancer| self.connection.proxy.exceeds_share(table, balancer);
        if is_full(&rule.balancer) || matches!(&rule.auth, Some(Auth::Forward { balancer, .. }) if is_full(balancer)) {
            return Err(Rejection::Unreachable);
        }
        match rule.route.max_body {
            Some(max_size) if request.body().size_hint().lower() > max_size.get() => Err(Rejection::TooLarge),
            _ => Ok(()),
        }
    }

    /// Authenticates the request, and dispatches it to the route's target. Adds auth and sticky cookies to `cookies`.
    async fn dispatch(
        &mut self,
        rule: &Rule,
        mut request: Box<Request<IncomingBody>>,
        cookies: &mut Vec<HeaderValue>,
    ) -> Result<Response<Content>, Rejection> {
        let route = &rule.route;
        let timeout = rule.route.timeout.unwrap_or(Route::TIMEOUT).duration();
        let upgrade = Upgrade::take(&mut request);
        let host = self.authority.as_ref().and_then(|authority| authority.as_str().parse().ok());
        headers::forward(request.headers_mut(), self.client, host.ok_or(Rejection::Malformed)?);
        if let Some(auth) = &rule.auth
            && let Some(mut refused) = Box::pin(auth::check(auth, &mut request, timeout, cookies)).await?
        {
            headers::remove_hop_by_hop(refused.headers_mut());
            return Ok(refused);
        }
        if let Some(own) = direct_response(route, request.uri())? {
            return Ok(own);
        }
        let session = sticky::begin(rule, self.client, request.headers_mut());
        let is_grpc = headers::is_grpc(&*request);
        let mut request = rewrite(rule, *request, upgrade.is_none() && (route.http2 || is_grpc))?;
        if rule.has_restricted_backend && request.version() == Version::HTTP_11 && !request.body().is_end_stream() {
            close_after(&mut request);
        }
        // A gRPC stream may send its headers with its first message, hours later. Calls bring their own deadlines.
        let timeout = if is_grpc && route.timeout.is_none() { None } else { Some(timeout) };
        let upstream =
            Upstream { balancer: &rule.balancer, caller: None, timeout, propagates_timeout: route.timeout.is_some() };
        let mut response = upstream.forward(&self.connection, request, upgrade).await?;
        if let Some(session) = &session {
            cookies.extend(sticky::finish(rule, self.client, session, response.headers_mut()));
        }
        if let Content::Replica(lease) = response.body() {
            self.replica = Some(lease.load.0.address);
        }
        Ok(response)
    }
}

/// Returns the direct response of a route without an upstream.
fn direct_response(route: &Route, uri: &Uri) -> Result<Option<Response<Content>>, Rejection> {
    let target = || stripped(uri, route.strip.as_deref()).ok_or(Rejection::Malformed);
    Ok(match &route.to {
        RouteAction::Page(own) => Some(page(own.status, own.text.clone())),
        RouteAction::Redirect { url, status } => {
            let has_path = url.split_once("://").is_none_or(|(_, rest)| rest.contains(['/', '?', '#']));
            Some(redirect(*status, if has_path { url.clone() } else { format!("{url}{}", target()?) }))
        }
        RouteAction::Forward(_) => None,
    })
}

/// Builds the upstream request from the client's.
fn rewrite(
    rule: &Rule,
    request: Request<IncomingBody>,
    is_http2: bool,
) -> Result<Box<Request<RequestBody>>, Rejection> {
    let route = &rule.route;
    let (mut head, body) = request.into_parts();
    let target = stripped(&head.uri, route.strip.as_deref()).ok_or(Rejection::Malformed)?;
    if let Some(prefix) = &route.strip {
        headers::set(&mut head.headers, FORWARDED_PREFIX, prefix);
    }
    headers::change(&mut head.headers, &rule.request_headers);
    let body = RequestBody::new(body, route.max_body.map_or(u64::MAX, Bytes::get), false);
    upstream::build_request(head, target, body, is_http2)
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.set_waiting(false);
        self.set_unread(false);
        let count = |count: u32| {
            if self.status.is_none() || self.connection.is_abusive() {
                count.checked_add(1)
            } else {
                count.checked_sub(1)
            }
        };
        // An error means that the count is at its limit.
        let _ = self.connection.cancelled.try_update(Relaxed, Relaxed, count);
        let Some((method, uri, version)) = self.logged.as_deref() else { return };
        // The query is omitted, because it often holds tokens.
        let method = method.as_str();
        let path = uri.path();
        let method = &method[..method.len().min(16)];
        let path = &path[..path.floor_char_boundary(512)];
        let client = self.client.address;
        let host = self.authority.as_ref().map_or("-", Authority::host);
        // As in nginx, 499 means that the client closed the connection first.
        let status = self.status.map_or(499, |status| status.as_u16());
        let bytes = self.bytes;
        let time = self.start.elapsed().as_secs_f64() * 1e3;
        let to: &dyn std::fmt::Display = self.replica.as_ref().map_or(&"-", |address| address);
        let truncated = if self.is_truncated { " truncated=true" } else { "" };
        self.connection.proxy.log.add(format_args!(
            "client={client} method={method} host={host} path={path:?} protocol={version:?} status={status} bytes={bytes} \
             ms={time:.1} to={to}{truncated}"
        ));
    }
}

fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or("/", |target| target.as_str())
}

/// Returns the path and the query of `uri`, without `prefix`.
fn stripped(uri: &Uri, prefix: Option<&str>) -> Option<Uri> {
    let Some(prefix) = prefix else { return uri.path_and_query().cloned().map(Uri::from) };
    let rest = path_and_query(uri).strip_prefix(prefix)?;
    format!("/{}", rest.strip_prefix('/').unwrap_or(rest)).parse().ok()
}
