//! User sessions with running replicas: `exec`, `cp` and `port-forward`.
//!
//! A server opens a session with `POST /v1/replicas/SERVICE/INDEX/session`. The first line of the body is a [`SessionRequest`]; the
//! rest of the body, and the response, are an HTTP/2 connection with the client. So each of the command's streams has its own flow
//! control, and pings tell both sides when the other is gone.
//!
//! `POST /v1/builds` opens the same kind of session with a build for a git endpoint. It has no first line.
//!
//! - `replica` finds the running replica, with its user, environment and working directory.
//! - `command` starts the command through the shim, which also terminates its descendants.
//! - `streams` serves the client's requests for stdin, output, terminal resizes and the exit code.
//! - `ports` serves port-forwarding sessions.
//! - `volumes` exports or imports the volumes of a replica, which is stopped meanwhile.
//! - `channel` is the agent's end of a pipe or PTY.

mod channel;
mod command;
mod ports;
mod replica;
mod streams;
mod volumes;

use std::ffi::OsString;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use futures_util::TryStreamExt as _;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use icefield_api::{ErrorCode, SessionRequest};
use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_runtime::time::wait_at_most;
use icefield_spec::ServiceName;
use parking_lot::Mutex;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio_util::io::{ReaderStream, StreamReader};

use self::command::Command;
use self::ports::ForwardedPort;
pub(crate) use self::replica::RunningReplica;
use self::replica::SessionError;
use self::volumes::{VolumeAction, VolumeTransfer};
use crate::api::error_response;
use crate::replica::Teams;
use crate::volumes::VolumeHolds;

/// The maximum number of sessions on a node.
const MAX_SESSIONS: usize = 64;

/// The timeout for reading a session's request line.
const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP/2 keepalive interval and timeout.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(20));

/// The flow control window of each stream, in bytes.
const STREAM_WINDOW: u32 = 256 << 10;

/// The size of the output buffer, in bytes.
const BUFFER_SIZE: usize = 64 << 10;

/// The time that a client has to fetch the rest of the output after the command has exited.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(600);

/// The shared state of a node's sessions.
struct Sessions {
    dirs: DataDir,
    /// See [`crate::AgentConfig::shim_command`].
    shim: Vec<OsString>,
    /// The service of each open session, for per-team limits. A session holds a clone of its `Arc` while it is open.
    slots: Mutex<Vec<Arc<ServiceName>>>,
    holds: VolumeHolds,
    teams: Teams,
}

/// The limit that a new session would exceed.
#[derive(Debug, thiserror::Error)]
enum SessionLimit {
    #[error("{} sessions are open on this node, which is the limit; close one of them", MAX_SESSIONS)]
    Node,
    #[error("your team has {0} sessions on this node, which is the limit; close one of them")]
    Team(usize),
}

impl Sessions {
    /// Admits a session, which counts until the result is dropped. No team gets more than half of the node's.
    fn admit(&self, service: &ServiceName) -> Result<Arc<ServiceName>, SessionLimit> {
        let mut open = self.slots.lock();
        open.retain(|other| Arc::strong_count(other) > 1);
        if open.len() >= MAX_SESSIONS {
            return Err(SessionLimit::Node);
        }
        let team = self.teams.of(service);
        let own = open.iter().filter(|other| self.teams.of(other) == team).count();
        if team.is_some() && own >= MAX_SESSIONS / 2 {
            return Err(SessionLimit::Team(own));
        }
        let slot = Arc::new(service.clone());
        open.push(Arc::clone(&slot));
        Ok(slot)
    }
}

/// Returns the route that opens sessions.
pub(crate) fn router(dirs: DataDir, shim: Vec<OsString>, holds: VolumeHolds, teams: Teams) -> Router {
    let sessions = Arc::new(Sessions { dirs, shim, slots: Mutex::default(), holds, teams });
    let router = Router::new().route("/v1/replicas/{service}/{index}/session", post(open));
    router.route("/v1/builds", post(open_build)).with_state(sessions)
}

/// The git endpoints limit their sessions, so a build takes no slot.
async fn open_build(State(sessions): State<Arc<Sessions>>, body: Body) -> Response {
    let command = match Command::start_build(&sessions.shim, &sessions.dirs.builds()) {
        Ok(command) => command,
        Err(error) => return error_response(ErrorCode::Conflict, format!("cannot start a build: {error}")),
    };
    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let body = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    tokio::spawn(serve_command(command, tokio::io::join(body, near), None));
    Body::from_stream(ReaderStream::new(far)).into_response()
}

async fn open(
    State(sessions): State<Arc<Sessions>>,
    Path((service, index)): Path<(String, String)>,
    body: Body,
) -> Response {
    let (Ok(service), Ok(index)) = (ServiceName::from_file_name(&service), index.parse()) else {
        return error_response(ErrorCode::Invalid, "invalid replica: expected a path like /v1/replicas/web/3/session");
    };
    let slot = match sessions.admit(&service) {
        Ok(slot) => slot,
        Err(limit) => return error_response(ErrorCode::Conflict, limit.to_string()),
    };
    let mut body = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    let request = match tokio::time::timeout(FIRST_LINE_TIMEOUT, first_line(&mut body)).await {
        Ok(Ok(request)) => request,
        Ok(Err(error)) => return error_response(ErrorCode::Invalid, format!("invalid session request: {error}")),
        Err(_) => return error_response(ErrorCode::Invalid, "timed out waiting for the session request"),
    };
    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let connection = tokio::io::join(body, near);
    match begin(&sessions, ReplicaId::new(service, index), request) {
        Ok(Session::Command(command)) => {
            tokio::spawn(serve_command(command, connection, Some(slot)));
        }
        Ok(Session::Port(port)) => {
            tokio::spawn(serve_port(port, connection, slot));
        }
        Ok(Session::Volumes(transfer)) => {
            tokio::spawn(serve_volumes(transfer, connection, slot));
        }
        Err(error) => return error_response(ErrorCode::Conflict, error.to_string()),
    }
    Body::from_stream(ReaderStream::new(far)).into_response()
}

/// The kinds of sessions.
enum Session {
    Command(Command),
    Port(ForwardedPort),
    Volumes(VolumeTransfer),
}

fn begin(sessions: &Sessions, id: ReplicaId, request: SessionRequest) -> Result<Session, SessionError> {
    let action = match &request {
        SessionRequest::ExportVolumes { .. } => Some(VolumeAction::Export),
        SessionRequest::ImportVolumes { replace, into, .. } => {
            Some(VolumeAction::Import { replace: *replace, into: into.clone() })
        }
        _ => None,
    };
    if let Some(action) = action {
        return Ok(Session::Volumes(VolumeTransfer::new(sessions.dirs.clone(), sessions.holds.clone(), id, action)));
    }
    let replica = RunningReplica::find(&sessions.dirs, id)?;
    match request {
        SessionRequest::Forward { port } => ForwardedPort::find(replica, &port).map(Session::Port),
        request => Command::start(replica, &sessions.shim, request).map(Session::Command),
    }
}

async fn first_line(body: &mut (impl AsyncBufRead + Unpin)) -> io::Result<SessionRequest> {
    let mut line = Vec::new();
    body.take(SessionRequest::MAX_BYTES as u64).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

/// Serves an `exec` session until the client disconnects, and then terminates the command.
async fn serve_command(
    mut command: Command,
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    _slot: Option<Arc<ServiceName>>,
) {
    let mut served = std::pin::pin!(exchange(connection, streams::router(command.streams())));
    tokio::select! {
        () = served.as_mut() => command.end().await,
        () = command.exited() => {
            wait_at_most(OUTPUT_DRAIN_TIMEOUT, served).await;
        }
    }
}

async fn serve_port(
    port: ForwardedPort,
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    _slot: Arc<ServiceName>,
) {
    exchange(connection, ports::router(port)).await;
}

/// Serves a volume export or import until it completes or the client disconnects.
async fn serve_volumes(
    transfer: VolumeTransfer,
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    _slot: Arc<ServiceName>,
) {
    let router = transfer.router();
    let mut served = std::pin::pin!(exchange(connection, router));
    tokio::select! {
        () = served.as_mut() => {}
        () = transfer.run() => {
            wait_at_most(OUTPUT_DRAIN_TIMEOUT, served).await;
        }
    }
}

/// Serves a client's requests until it disconnects.
async fn exchange(connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, router: Router) {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(4 * STREAM_WINDOW)
        .max_header_list_size(16 << 10)
        .max_concurrent_streams(128)
        .keep_alive_interval(KEEPALIVE.0)
        .keep_alive_timeout(KEEPALIVE.1);
    let served = builder.serve_connection(TokioIo::new(connection), TowerToHyperService::new(router)).await;
    if let Err(error) = served {
        tracing::debug!(%error, "the session client disconnected unexpectedly");
    }
}
