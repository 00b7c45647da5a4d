use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH};
use axum::http::{HeaderMap, Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use icefield_api::{BackupCause, BackupFailure};
use icefield_listen::{ConnectionSlot, Host, HttpService, Limits, NewClient};
use icefield_pki::LocalToken;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::request::{FAILURE_HEADER, FileName, HASH_HEADER, Resource};
use super::respond::MAX_SMALL_FILE;
use super::{Access, RestPath, RestRequest};
use crate::Location;

/// The time for which the tunnel retries a request of its own. It covers a change of the server, and a machine that learns of the task late.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for sending or receiving a WAL file.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(240);
/// The maximum size of a WAL file, or of the list of all, in bytes.
const MAX_RESPONSE: usize = 64 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(250);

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

/// A loopback port that leads restic to one repository. It is closed when this is dropped.
///
/// With [`Access::Append`], nothing can be deleted afterwards. So the tunnel holds a new snapshot back until [`Self::commit`].
pub struct Tunnel {
    url: String,
    forwarder: Arc<Forwarder>,
    _server: JoinSet<()>,
}

struct Forwarder {
    upstream: Box<dyn Fn(RestRequest) -> BoxFuture<'static, Response> + Send + Sync>,
    access: Access,
    password: LocalToken,
    /// The last failure that the other end has reported.
    fault: Mutex<Option<BackupFailure>>,
    /// The snapshot that is held back.
    snapshot: Mutex<Option<(RestPath, Bytes)>>,
}

impl Tunnel {
    /// Opens a tunnel that passes requests to `upstream`, which grants `access`. The repository need not exist.
    ///
    /// # Errors
    /// The target is unreachable, or access is not granted in time.
    pub async fn open<F>(
        access: Access,
        upstream: impl Fn(RestRequest) -> F + Send + Sync + 'static,
    ) -> Result<Self, BackupFailure>
    where
        F: Future<Output = Response> + Send + 'static,
    {
        let cannot_listen = |error: String| BackupFailure::new(BackupCause::Other, format!("cannot listen: {error}"));
        let forwarder = Arc::new(Forwarder {
            upstream: Box::new(move |request| upstream(request).boxed()),
            access,
            password: LocalToken::generate().map_err(|error| cannot_listen(error.to_string()))?,
            fault: Mutex::default(),
            snapshot: Mutex::default(),
        });
        let config = RestPath(Resource::File(FileName::Config));
        let probe = || RestRequest::new(Method::HEAD, config.clone(), &HeaderMap::new(), Body::empty());
        forwarder.retry(probe, RETRY_TIMEOUT, |failure| failure.cause == BackupCause::Interrupted).await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let (address, listener) = listener
            .and_then(|listener| Ok((listener.local_addr()?, listener)))
            .map_err(|error| cannot_listen(error.to_string()))?;
        let url = format!("rest:http://restic:{}@{address}/", forwarder.password.reveal());
        let host = Arc::new(TunnelHost(Arc::clone(&forwarder)));
        let mut server = JoinSet::new();
        let plain = icefield_listen::Security::Plain;
        server.spawn(icefield_listen::serve(listener, plain, LIMITS, host, std::future::pending()));
        Ok(Self { url, forwarder, _server: server })
    }

    /// Returns the location of the repository for restic.
    pub fn location(&self) -> Location {
        Location::rest(&self.url)
    }

    /// Stores the snapshot that restic has written last, and returns its ID.
    ///
    /// # Errors
    /// restic has written none, or it cannot be stored.
    pub async fn commit(&self) -> Result<String, BackupFailure> {
        let held = self.forwarder.snapshot.lock().take();
        let (path, content) = held.ok_or_else(|| BackupFailure::new(BackupCause::Other, "restic wrote no snapshot"))?;
        let headers = HeaderMap::from_iter([(CONTENT_LENGTH, content.len().into())]);
        let upload = || RestRequest::new(Method::POST, path.clone(), &headers, content.clone().into());
        if self.forwarder.retry(upload, RETRY_TIMEOUT, may_pass).await?.status() == StatusCode::NOT_FOUND {
            return Err(BackupFailure::new(BackupCause::RepositoryMissing, "it has disappeared during the backup"));
        }
        Ok(path.name_in("snapshots").unwrap_or_default().to_owned())
    }

    /// Sends a request without restic, and returns the body of the response; `None` if the file or the repository does not exist.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        path: &str,
        content: Bytes,
    ) -> Result<Option<Bytes>, BackupFailure> {
        let path = RestPath::parse(path)
            .ok_or_else(|| BackupFailure::new(BackupCause::Other, format!("invalid path {path}")))?;
        let mut headers = HeaderMap::new();
        if method == Method::POST {
            headers.insert(CONTENT_LENGTH, content.len().into());
            headers.extend(HEXLOWER.encode(digest(&SHA256, &content).as_ref()).parse().map(|hash| (HASH_HEADER, hash)));
        }
        let request = || RestRequest::new(method.clone(), path.clone(), &headers, content.clone().into());
        let response = self.forwarder.retry(request, TRANSFER_TIMEOUT, may_pass).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let body =
            timeout_at(Instant::now() + TRANSFER_TIMEOUT, axum::body::to_bytes(response.into_body(), MAX_RESPONSE))
                .await;
        let cut = || BackupFailure::new(BackupCause::Interrupted, format!("the download of {path} is incomplete"));
        body.ok().and_then(Result::ok).map(Some).ok_or_else(cut)
    }

    /// Replaces a failure of restic, which has seen only an HTTP status, with the one that the other end has reported.
    pub fn explain(&self, failure: BackupFailure) -> BackupFailure {
        use BackupCause::{AccessDenied, Other, Stalled, TargetFull, Unreachable};
        let is_vague = matches!(failure.cause, AccessDenied | Other | Stalled | TargetFull | Unreachable);
        self.forwarder.fault.lock().clone().filter(|_| is_vague).unwrap_or(failure)
    }
}

fn may_pass(failure: &BackupFailure) -> bool {
    failure.cause != BackupCause::AccessDenied
}

impl Forwarder {
    /// Sends a request until it succeeds, or finds that the file is missing or has been written. It waits for at most `timeout`.
    async fn retry(
        &self,
        request: impl Fn() -> RestRequest,
        timeout: Duration,
        is_transient: impl Fn(&BackupFailure) -> bool,
    ) -> Result<Response, BackupFailure> {
        let start = Instant::now();
        let mut failure = BackupFailure::new(BackupCause::Unreachable, "no response in time");
        while let Ok(response) = timeout_at(start + timeout, (self.upstream)(request())).await {
            let status = response.status();
            if status.is_success() || matches!(status, StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
                return Ok(response);
            }
            failure = match reported_failure(&response) {
                Some(failure) if !is_transient(&failure) => return Err(failure),
                Some(failure) => failure,
                None => {
                    let detail =
                        format!("{status}; check that the machine which serves the repository reaches the leader");
                    BackupFailure::new(BackupCause::Unreachable, detail)
                }
            };
            if start.elapsed() + RETRY_DELAY >= RETRY_TIMEOUT {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        Err(failure)
    }

    async fn forward(&self, request: Request<Incoming>, slot: &ConnectionSlot) -> Response {
        let (head, body) = request.into_parts();
        if password(&head.headers).as_ref() != Some(&self.password) {
            return StatusCode::UNAUTHORIZED.into_response();
        }
        if slot.authenticate(Some("restic")).is_err() {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
        // With `..`, a request would reach other repositories in this machine's name.
        let Some(path) = head.uri.path().strip_prefix('/').and_then(RestPath::parse) else {
            return StatusCode::BAD_REQUEST.into_response();
        };
        let request = RestRequest::new(head.method, path, &head.headers, Body::new(body));
        // restic tries to delete a file whose upload has failed. The audit log should not show that as an attack.
        if request.needed_access() > self.access {
            return StatusCode::FORBIDDEN.into_response();
        }
        if self.access == Access::Append
            && request.method == Method::POST
            && request.path.name_in("snapshots").is_some()
        {
            let Ok(content) = axum::body::to_bytes(request.body, MAX_SMALL_FILE).await else {
                return StatusCode::BAD_REQUEST.into_response();
            };
            *self.snapshot.lock() = Some((request.path, content));
            return StatusCode::OK.into_response();
        }
        let mut response = (self.upstream)(request).await;
        if let Some(failure) = reported_failure(&response) {
            let mut fault = self.fault.lock();
            // When restic gives up on a full target, it aborts its other uploads.
            if fault.as_ref().is_none_or(|earlier| earlier.cause != BackupCause::TargetFull) {
                *fault = Some(failure);
            }
        } else if response.status() == StatusCode::FORBIDDEN {
            // A server that lags does not know the task yet. restic gives up on 403, but retries this.
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        response
    }
}

fn reported_failure(response: &Response) -> Option<BackupFailure> {
    serde_json::from_slice(response.headers().get(FAILURE_HEADER)?.as_bytes()).ok()
}

struct TunnelHost(Arc<Forwarder>);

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
