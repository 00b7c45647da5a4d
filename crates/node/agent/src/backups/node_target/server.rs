use std::collections::BTreeMap;
use std::io::{self, ErrorKind, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use axum::{Extension, Router};
use futures_util::StreamExt as _;
use icefield_fs::untrusted::remove_tree;
use icefield_plan::{RepositoryAccess, RepositoryId};
use icefield_runtime::data::DataDir;
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::io::{ReaderStream, SyncIoBridge};

use super::repository::{RestPath, StoredRepository};
use crate::volumes::routes::RequestingNode;

/// The path of all repositories in the agent's API.
pub(super) const PATH_PREFIX: &str = "/v1/backup-repositories/";

const LISTING_TYPE: &str = "application/vnd.x.restic.rest.v2";

/// The timeout for a stalled upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of requests that are handled at once. Each takes a thread.
const MAX_REQUESTS: usize = 32;

/// The size of the buffer of each transfer, in bytes.
const BUFFER_SIZE: usize = 256 << 10;

type RepositoryGrants = BTreeMap<RepositoryId, BTreeMap<Name, RepositoryAccess>>;

/// Serves the repositories on this node to the nodes that its node config names.
#[derive(Debug, Clone)]
pub(crate) struct NodeTargetServer {
    directory: PathBuf,
    grants: Arc<Mutex<RepositoryGrants>>,
    requests: Arc<Semaphore>,
}

impl NodeTargetServer {
    /// Creates a server without grants, and deletes the uploads that a previous agent did not complete.
    pub(crate) fn new(dirs: &DataDir) -> Self {
        let requests = Arc::new(Semaphore::new(MAX_REQUESTS));
        let server = Self { directory: dirs.backup_repositories(), grants: Arc::default(), requests };
        if let Err(error) = remove_tree(&server.uploads()) {
            tracing::warn!(%error, "cannot delete {}", server.uploads().display());
        }
        server
    }

    pub(crate) fn set_grants(&self, grants: &RepositoryGrants) {
        self.grants.lock().clone_from(grants);
    }

    /// Returns the routes for other nodes.
    pub(crate) fn peer_routes(&self) -> Router {
        Router::new().route(&format!("{PATH_PREFIX}{{*path}}"), any(handle)).with_state(self.clone())
    }

    fn uploads(&self) -> PathBuf {
        self.directory.join(".uploads")
    }

    fn access(&self, id: RepositoryId, node: Option<&Name>) -> Option<RepositoryAccess> {
        let grants = self.grants.lock();
        let nodes = grants.get(&id)?;
        // In a cluster without certificates, all nodes have the same token.
        node.map_or_else(|| nodes.values().max(), |node| nodes.get(node)).copied()
    }
}

async fn handle(
    State(server): State<NodeTargetServer>,
    Extension(RequestingNode(node)): Extension<RequestingNode>,
    request: Request,
) -> Response {
    let Some((id, path)) = parse_path(request.uri().path()) else { return StatusCode::BAD_REQUEST.into_response() };
    let is_read = request.method().is_safe() || matches!(path, RestPath::File("locks", _));
    let needed = if is_read { RepositoryAccess::Read } else { RepositoryAccess::Write };
    if server.access(id, node.as_ref()).is_none_or(|granted| granted < needed) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let _permit = server.requests.acquire().await;
    let repository = StoredRepository { root: server.directory.join(id.to_string()), uploads: server.uploads() };
    respond(repository, path, request).await.unwrap_or_else(|error| {
        let status = match error.kind() {
            ErrorKind::NotFound => return StatusCode::NOT_FOUND.into_response(),
            ErrorKind::AlreadyExists => StatusCode::CONFLICT,
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        tracing::warn!(repository = %id, %error, "cannot serve a request for a backup repository");
        status.into_response()
    })
}

fn parse_path(path: &str) -> Option<(RepositoryId, RestPath)> {
    let (id, path) = path.strip_prefix(PATH_PREFIX)?.split_once('/')?;
    Some((id.parse().ok()?, RestPath::parse(path)?))
}

async fn respond(repository: StoredRepository, path: RestPath, request: Request) -> io::Result<Response> {
    let (head, body) = request.into_parts();
    match (head.method, &path) {
        (Method::GET | Method::HEAD, RestPath::Config | RestPath::File(..)) => {
            return download(&repository.path_of(&path), head.headers.get(RANGE)).await;
        }
        (Method::GET, &RestPath::Directory(directory)) => {
            let list = move || Ok::<_, io::Error>(serde_json::to_vec(&repository.list(directory)?)?);
            return Ok(([(CONTENT_TYPE, LISTING_TYPE)], spawn_blocking(list).await??).into_response());
        }
        (Method::POST, RestPath::Root) => spawn_blocking(move || repository.create()).await??,
        (Method::POST, RestPath::Config | RestPath::File(..)) => {
            let length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
            let Some(length) = length else { return Ok(StatusCode::LENGTH_REQUIRED.into_response()) };
            upload(repository, path, body, length).await?;
        }
        (Method::DELETE, RestPath::File(..)) => spawn_blocking(move || repository.delete(&path)).await??,
        _ => return Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
    }
    Ok(StatusCode::OK.into_response())
}

async fn upload(repository: StoredRepository, path: RestPath, body: Body, length: u64) -> io::Result<()> {
    let (mut near, far) = tokio::io::duplex(BUFFER_SIZE);
    let mut far = SyncIoBridge::new(far);
    let storing = spawn_blocking(move || repository.store(&path, &mut far, length));
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = timeout(IDLE_TIMEOUT, chunks.next()).await? {
        // After an error, the rest is still read. The client would otherwise get a reset connection instead of the reason.
        let _ = near.write_all(&chunk.map_err(io::Error::other)?).await;
    }
    drop(near);
    storing.await?
}

async fn download(path: &Path, range: Option<&HeaderValue>) -> io::Result<Response> {
    let mut file = tokio::fs::File::open(path).await?;
    let size = file.metadata().await?.len();
    let Some(Range { start, end }) = range.map_or(Some(0..size), |range| parse_range(range, size)) else {
        return Ok(StatusCode::RANGE_NOT_SATISFIABLE.into_response());
    };
    let mut response = Response::builder().header(CONTENT_LENGTH, end - start);
    if range.is_some() {
        let sent = format!("bytes {start}-{}/{size}", end - 1);
        response = response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, sent);
    }
    file.seek(SeekFrom::Start(start)).await?;
    let content = ReaderStream::with_capacity(file.take(end - start), BUFFER_SIZE);
    response.body(Body::from_stream(content)).map_err(io::Error::other)
}

/// Parses the two forms that restic sends, `bytes=0-99` and `bytes=100-`. The result is not empty, and within `size`.
fn parse_range(range: &HeaderValue, size: u64) -> Option<Range<u64>> {
    let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { size } else { last.parse::<u64>().ok()?.saturating_add(1).min(size) };
    Some(first.parse().ok()?..end).filter(|range| !range.is_empty())
}
