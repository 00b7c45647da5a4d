//! The exchange with a replica: attempts, the time limit, and WebSockets.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hyper::body::{Body as _};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TE, TRANSFER_ENCODING};
use hyper::http::request::{Parts};
use hyper::upgrade::{OnUpgrade};
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::{TokioIo};

use super::body::{Content, RequestBody, UploadProgress};
use super::connection::{Connection};
use super::incoming::{IncomingBody};
use super::pool::{Lease, SendError};
use super::rejection::{Rejection};
use super::{deadline, headers};
use crate::balancer::{MAX_ATTEMPTS, Balancer};
use crate::mesh::{Identity};

/// The header by which the proxy on a replica's node says that a response is its own: 503 if the replica has not seen the request, and 502
/// if it may have.
pub(super) const FAILURE_HEADER: HeaderName = HeaderName::from_static("icefield-failure");

/// The replicas that can answer a request, and the way to them.
#[derive(Clone, Copy)]
pub(super) struct Upstream<'a> {
    pub(super) balancer: &'a Balancer,
    /// The service in whose name tunnels of the mesh are opened.
    pub(super) caller: Option<&'a Identity>,
    /// The longest wait for the head of the response, unless the request has a shorter one.
    pub(super) timeout: Option<Duration>,
}

/// Returns the client's side of a WebSocket, if the request asks for one.
pub(super) fn websocket(request: &mut Request<IncomingBody>) -> Option<OnUpgrade> {
    (request.version() == Version::HTTP_11
        && headers::is_websocket(request.headers())
        && request.body().is_end_stream())
    .then(|| hyper::upgrade::on(request))
}

/// Makes the request for a replica from a head whose headers are ready, and the path and query `target`.
pub(super) fn request_for(
    mut head: Parts,
    target: Uri,
    body: RequestBody,
    is_http2: bool,
) -> Result<Box<Request<RequestBody>>, Rejection> {
    head.extensions.clear();
    head.version = Version::HTTP_11;
    head.uri = target;
    // The length comes from the body as it was parsed, and from no header.
    match body.size_hint().exact() {
        Some(0) if !head.headers.contains_key(CONTENT_LENGTH) => {}
        Some(length) => headers::set(&mut head.headers, CONTENT_LENGTH, length),
        None if is_http2 => drop(head.headers.remove(CONTENT_LENGTH)),
        None => {
            head.headers.remove(CONTENT_LENGTH);
            head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
    }
    if is_http2 {
        let host = head.headers.remove(HOST).ok_or(Rejection::Malformed)?;
        let uri = hyper::http::uri::Builder::from(head.uri).scheme("http").authority(host.as_bytes());
        head.uri = uri.build().map_err(|_| Rejection::Malformed)?;
        head.version = Version::HTTP_2;
    } else {
        head.headers.remove(TE);
    }
    Ok(Box::new(Request::from_parts(head, body)))
}

impl Upstream<'_> {
    /// Gets the response for a client. If that has asked for a `websocket` and gets one, it is connected with the replica.
    pub(super) async fn forward(
        self,
        connection: &Arc<Connection>,
        mut request: Box<Request<RequestBody>>,
        websocket: Option<OnUpgrade>,
    ) -> Result<Response<Content>, Rejection> {
        let websocket = websocket.map(|client| Box::new((client, request.method().clone(), request.uri().clone())));
        if websocket.is_some() {
            headers::mark_websocket(request.headers_mut());
        }
        request.extensions_mut().insert(connection.id);
        let mut response = self.exchange(request).await?;
        let is_granted = response.status().is_informational() && headers::is_websocket(response.headers());
        headers::remove_hop_by_hop(response.headers_mut());
        if response.status().is_informational() {
            if !is_granted {
                return Err(Rejection::BadResponse);
            }
            open_websocket(Arc::clone(connection), *websocket.ok_or(Rejection::BadResponse)?, &mut response);
            headers::mark_websocket(response.headers_mut());
        }
        Ok(response)
    }

    /// Gets the head of a response from one of the replicas. The timeout starts again for as long as the request's body keeps arriving.
    pub(super) async fn exchange(self, request: Box<Request<RequestBody>>) -> Result<Response<Content>, Rejection> {
        let upload = request.body().progress();
        let timeout = [self.timeout, deadline::of(request.headers())].into_iter().flatten().min();
        let mut answer = pin!(self.attempts(request, upload.as_deref()));
        let steps = if upload.is_some() { 8 } else { 1 };
        let mut silent = 0;
        let mut uploaded = 0;
        let result = loop {
            let Some(timeout) = timeout else { break (&mut answer).await };
            if let Ok(result) = tokio::time::timeout(timeout / steps, &mut answer).await {
                break result;
            }
            let bytes = upload.as_ref().map_or(0, |upload| upload.bytes.load(Relaxed));
            silent = if bytes == uploaded { silent + 1 } else { 0 };
            uploaded = bytes;
            if silent == steps {
                break Err(Rejection::Timeout);
            }
        };
        result.map_err(|rejection| upload.as_deref().and_then(client_error).unwrap_or(rejection))
    }

    /// Tries replicas until one answers. A request that a replica may have seen is repeated only if its method is safe and it has no
    /// body, and within that replica's budget.
    async fn attempts(
        self,
        mut request: Box<Request<RequestBody>>,
        upload: Option<&UploadProgress>,
    ) -> Result<Response<Content>, Rejection> {
        let is_safe = request.method().is_safe() && upload.is_none();
        let mut tried = Vec::new();
        loop {
            let start = Instant::now();
            let load = self.balancer.pick(&tried, start).ok_or(Rejection::Unreachable)?;
            let is_retry = tried.contains(&load.0.address);
            let mut lease = Lease::new(load, start, is_retry);
            let result = lease.send(&mut request, self.caller).await;
            let copy = || upload.map_or(Some(RequestBody::Empty), UploadProgress::repeat);
            let now = Instant::now();
            let replica = &lease.load.0;
            let is_of_proxy =
                |response: &Response<_>| self.caller.is_some() && response.headers().contains_key(FAILURE_HEADER);
            let (again, rejection) = match result {
                Ok(response) if !is_of_proxy(&response) => {
                    match response.status().is_server_error() {
                        true => self.balancer.add_failure(replica, now - start, now),
                        false => replica.stats.lock().add_success(now - start, now),
                    }
                    return Ok(response.map(|()| Content::Replica(lease)));
                }
                Ok(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => {
                    replica.eject(&"unreachable from the mesh proxy on its node");
                    (copy(), Rejection::Unreachable)
                }
                Err(SendError::NotSent) => (Some(std::mem::take(request.body_mut())), Rejection::Unreachable),
                Err(SendError::Denied) => return Err(Rejection::Denied),
                Ok(_) | Err(SendError::Failed) => {
                    if upload.and_then(client_error).is_none() {
                        self.balancer.add_failure(replica, now - start, now);
                    }
                    let again = match copy() {
                        Some(body) if is_safe && replica.stats.lock().take_retry(now) => Some(body),
                        _ => None,
                    };
                    (again, Rejection::BadResponse)
                }
            };
            tried.push(replica.address);
            if tried.len() >= MAX_ATTEMPTS {
                return Err(rejection);
            }
            *request.body_mut() = again.ok_or(rejection)?;
            deadline::shorten(request.headers_mut(), now - start);
        }
    }
}

/// Returns the refusal for a body that has failed by the client's fault.
fn client_error(upload: &UploadProgress) -> Option<Rejection> {
    let malformed = upload.has_failed.load(Relaxed).then_some(Rejection::Malformed);
    upload.is_too_large().then_some(Rejection::TooLarge).or(malformed)
}

/// Connects the client with the replica that has granted it a WebSocket by `response`.
fn open_websocket(
    connection: Arc<Connection>,
    (client, method, uri): (OnUpgrade, Method, Uri),
    response: &mut Response<Content>,
) {
    let replica = hyper::upgrade::on(&mut *response);
    let lease = std::mem::replace(response.body_mut(), Content::Fixed(bytes::Bytes::new()));
    let proxy = Arc::clone(&connection.proxy);
    let owner = (connection.slot.address, Arc::default());
    proxy.spawn_for(owner, async move {
        if let Ok((client, replica)) = tokio::try_join!(client, replica) {
            let mut client = TokioIo::new(client);
            let mut replica = TokioIo::new(replica);
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut client, &mut replica) => {}
                () = connection.proxy.table.until(|table| connection.is_revoked(table, (&method, &uri)).then_some(())) => {}
            }
        }
        // Until here it counts as a connection of the client and as load of the replica.
        drop((connection, lease));
    });
}
