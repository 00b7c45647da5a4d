//! The exchange with a replica: attempts, the time limit, and WebSockets.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue, TE, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, Uri, Version};
use hyper_util::rt::TokioIo;

use super::body::{Content, Upload};
use super::connection::Connection;
use super::headers;
use super::pool::{Lease, SendError};
use super::refusal::Refusal;
use crate::balancer::{ATTEMPTS, Balancer};

/// Makes the request for a replica from a head whose headers are ready, and the path and query `target`.
pub(super) fn request_for(
    mut head: Parts,
    target: Uri,
    body: Upload,
    is_http2: bool,
) -> Result<Request<Upload>, Refusal> {
    head.extensions.clear();
    (head.version, head.uri) = (Version::HTTP_11, target);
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
        let host = head.headers.remove(HOST).ok_or(Refusal::Malformed)?;
        let uri = hyper::http::uri::Builder::from(head.uri).scheme("http").authority(host.as_bytes());
        (head.version, head.uri) = (Version::HTTP_2, uri.build().map_err(|_| Refusal::Malformed)?);
    } else {
        head.headers.remove(TE);
    }
    Ok(Request::from_parts(head, body))
}

/// Gets the head of an answer from one of the replicas. `timeout` starts anew for as long as the request's body keeps arriving.
pub(super) async fn exchange(
    balancer: &Balancer,
    request: Request<Upload>,
    timeout: Duration,
) -> Result<Response<Content>, Refusal> {
    let upload = request.body().progress();
    let mut answer = pin!(attempts(balancer, request));
    let (steps, mut silent, mut uploaded) = (if upload.is_some() { 8 } else { 1 }, 0, 0);
    let result = loop {
        if let Ok(result) = tokio::time::timeout(timeout / steps, &mut answer).await {
            break result;
        }
        let bytes = upload.as_ref().map_or(0, |upload| upload.bytes.load(Relaxed));
        (silent, uploaded) = (if bytes == uploaded { silent + 1 } else { 0 }, bytes);
        if silent == steps {
            break Err(Refusal::Timeout);
        }
    };
    result.map_err(|refusal| match upload {
        Some(upload) if upload.is_too_large() => Refusal::TooLarge,
        Some(upload) if upload.has_failed.load(Relaxed) => Refusal::Malformed,
        _ => refusal,
    })
}

/// Tries replicas until one answers. A request that a replica may have seen is repeated only if its method is safe and it has no body.
async fn attempts(balancer: &Balancer, mut request: Request<Upload>) -> Result<Response<Content>, Refusal> {
    let mut tried = Vec::new();
    loop {
        let mut lease = Lease::new(balancer.pick(&tried).ok_or(Refusal::Unreachable)?);
        let (head, body) = request.into_parts();
        let copy = (head.method.is_safe() && body.is_end_stream()).then(|| head.clone());
        let (again, refusal) = match lease.send(Request::from_parts(head, body)).await {
            Ok(response) => return Ok(response.map(|body| Content::Replica { body, lease })),
            Err(SendError::NotSent(request)) => (Some(*request), Refusal::Unreachable),
            Err(SendError::Failed) => {
                (copy.map(|head| Request::from_parts(head, Upload::default())), Refusal::BadAnswer)
            }
        };
        tried.push(lease.load.0.address);
        request = again.filter(|_| tried.len() < ATTEMPTS).ok_or(refusal)?;
    }
}

/// Connects the client with the replica that has granted it a WebSocket by `response`.
pub(super) fn open_tunnel(connection: Arc<Connection>, client: OnUpgrade, response: &mut Response<Content>) {
    let replica = hyper::upgrade::on(&mut *response);
    let content = std::mem::replace(response.body_mut(), Content::Fixed(bytes::Bytes::new()));
    tokio::spawn(async move {
        if let Ok((client, replica)) = tokio::try_join!(client, replica) {
            let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(replica)).await;
        }
        // Until here it counts as a connection of the client and as load of the replica.
        drop((connection, content));
    });
}
