//! Git's smart HTTP protocol (`gitprotocol-http(5)`), and the webhooks of GitOps sources.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use icefield_api::GitCredential;
use icefield_cache::MAX_PACKAGE_SIZE;
use icefield_listen::{ConnectionSlot, Host, HttpService, Limits, NewClient, Security};
use icefield_spec::Revision;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::net::unix::pipe;

use super::MAX_CONNECTIONS;
use super::listener::{self, PipedSession};
use super::socket::{self, Refusal};
use crate::{GitPhase, GitRequest, GitService, Task};

type HttpResponse = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// The idle timeout for a client that is sending a body or reading a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

const LIMITS: Limits = Limits {
    connections: MAX_CONNECTIONS,
    authentication_timeout: Duration::from_secs(20),
    head_timeout: Duration::from_secs(20),
    head_bytes: 16 << 10,
    headers: 64,
    buffer: 128 << 10,
    write_timeout: STALL_TIMEOUT,
    http2: None,
};

/// Serves HTTP until the future is dropped.
pub(super) async fn serve(listener: TcpListener, security: Security) {
    icefield_listen::serve(listener, security, LIMITS, Arc::new(GitHost), std::future::pending()).await;
}

struct GitHost;

impl Host for GitHost {
    type Body = UnsyncBoxBody<Bytes, io::Error>;

    fn accept(&self, NewClient { slot, .. }: NewClient) -> Option<impl HttpService<Self::Body> + use<>> {
        Some(hyper::service::service_fn(move |request| -> BoxFuture<'static, Result<HttpResponse, Infallible>> {
            let slot = Arc::clone(&slot);
            Box::pin(async move { Ok(handle(&slot, request).await) })
        }))
    }
}

async fn handle(slot: &Arc<ConnectionSlot>, request: Request<Incoming>) -> HttpResponse {
    let (head, body) = request.into_parts();
    let hook = head
        .uri
        .path()
        .strip_prefix("/hooks/")
        .filter(|secret| GitService::named(secret).is_none() && !secret.contains('/'));
    if let (Some(secret), &Method::POST) = (hook, &head.method) {
        // Discard the webhook payload: the next fetch finds the changes anyway.
        forward_body(body, None, 32 << 20).await;
        return match listener::request(socket::Request::Wake(Revision::of(secret)), []).await {
            Ok(_) => text(StatusCode::ACCEPTED, "the branch will be fetched"),
            Err(Refusal::Unknown(message)) => text(StatusCode::NOT_FOUND, &message),
            Err(refusal) => text(StatusCode::SERVICE_UNAVAILABLE, &refusal.to_string()),
        };
    }
    if head.uri.path().ends_with("/info/lfs/objects/batch") {
        let body = serde_json::json!({ "message": crate::NO_LFS_SERVER });
        let mut response = text(StatusCode::NOT_IMPLEMENTED, &body.to_string());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/vnd.git-lfs+json"));
        return response;
    }
    let Some(request) = git_request(&head) else {
        return text(
            StatusCode::NOT_FOUND,
            "not found; this endpoint serves `git push` and `git fetch` for /NAMESPACE or /NAMESPACE/NAME",
        );
    };
    let part = if request.phase == GitPhase::Advertise { "advertisement" } else { "result" };
    let kind = format!("application/x-{}-{part}", request.service.name());
    let started = match token(&head.headers) {
        Some(token) => PipedSession::start(GitCredential::Token(token.into()), Task::Git(request)).await,
        None => Err(Refusal::Unknown(String::new())),
    };
    let PipedSession { accepted, input, output, mut errors } = match started {
        Ok(session) => session,
        Err(Refusal::Unknown(_)) => {
            let mut response =
                text(StatusCode::UNAUTHORIZED, "authentication required: use your cluster token as the password");
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"icefield\""));
            return response;
        }
        Err(Refusal::NotStarted(reason)) => return text(StatusCode::TOO_MANY_REQUESTS, &reason),
        Err(refusal @ Refusal::Unreachable) => return text(StatusCode::SERVICE_UNAVAILABLE, &refusal.to_string()),
    };
    // If all authenticated slots are taken, the connection stays in its unauthenticated slot and soon times out.
    let _ = slot.authenticate(Some(&accepted.user));
    let received = tokio::spawn(forward_body(body, Some(input), 2 * MAX_PACKAGE_SIZE as usize));
    let busy = slot.busy();
    tokio::spawn(async move {
        // HTTP has no stream for them, and the session must not block.
        let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
        accepted.wait().await;
        drop(busy);
    });
    // Finish the response only after the request, because git shows no status report if its upload is interrupted.
    let frames = futures_util::stream::unfold((output, received), |(mut output, received)| async move {
        let mut buffer = BytesMut::with_capacity(64 << 10);
        if output.read_buf(&mut buffer).await.is_ok_and(|read| read > 0) {
            return Some((Ok(Frame::data(buffer.freeze())), (output, received)));
        }
        drop(received.await);
        None
    });
    let response = Response::builder().header(CONTENT_TYPE, kind).header(CACHE_CONTROL, "no-cache");
    response
        .body(StreamBody::new(frames).boxed_unsync())
        .unwrap_or_else(|_| text(StatusCode::INTERNAL_SERVER_ERROR, ""))
}

/// Forwards at most `max_size` bytes of a body to a session, and discards what the session no longer reads.
async fn forward_body(body: Incoming, mut input: Option<pipe::Sender>, max_size: usize) {
    let mut body = Limited::new(body, max_size);
    while let Ok(Some(Ok(frame))) = tokio::time::timeout(STALL_TIMEOUT, body.frame()).await {
        if let (Some(data), Some(pipe)) = (frame.data_ref(), &mut input) {
            drop(pipe.write_all(data).await);
        }
    }
}

fn git_request(head: &http::request::Parts) -> Option<GitRequest> {
    let header = |name| head.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    let (path, service, phase) = match head.method {
        Method::GET => (
            head.uri.path().strip_suffix("/info/refs")?,
            head.uri.query()?.strip_prefix("service=")?,
            GitPhase::Advertise,
        ),
        Method::POST => {
            let (path, service) = head.uri.path().rsplit_once('/')?;
            // CSRF protection: browsers cannot send this content type cross-origin without a preflight.
            (header(CONTENT_TYPE.as_str()) == format!("application/x-{service}-request")).then_some(())?;
            (path, service, GitPhase::Rpc { gzip: header(CONTENT_ENCODING.as_str()).ends_with("gzip") })
        }
        _ => return None,
    };
    let version_2 = header("git-protocol").contains("version=2");
    Some(GitRequest { service: GitService::named(service)?, path: path.to_owned(), phase, version_2 })
}

/// Returns the token of a request: the password, or a bearer token.
fn token(headers: &HeaderMap) -> Option<Vec<u8>> {
    match headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')? {
        ("Bearer", token) => Some(token.into()),
        ("Basic", login) => {
            Some(String::from_utf8(BASE64.decode(login.as_bytes()).ok()?).ok()?.split_once(':')?.1.into())
        }
        _ => None,
    }
}

fn text(status: StatusCode, text: &str) -> HttpResponse {
    let mut response = Response::new(Full::from(format!("{text}\n")).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
