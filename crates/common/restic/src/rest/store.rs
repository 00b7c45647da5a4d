use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::stream::{BoxStream, try_unfold};
use futures_util::{Stream, StreamExt as _};
use icefield_api::{BackupCause, BackupFailure, SecretValue};
use icefield_pki::rustls::ClientConfig;
use icefield_plan::RepositoryId;
use icefield_spec::{BackupTarget, SecretName};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::directory::DirectoryStore;
use super::request::{FAILURE_HEADER, FileName, is_hex};
use super::s3::S3Store;
use super::sftp::SftpStore;
use crate::Location;
use crate::location::Backend as Login;

/// The timeout for connecting and logging in to a target.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// The directory for incomplete files in a repository. restic ignores it.
pub(super) const UPLOADS: &str = "uploads";

/// The files of one repository, which need not exist.
pub struct Store(Storage);

enum Storage {
    Directory(DirectoryStore),
    S3(S3Store),
    Sftp(SftpStore),
}

/// A function that returns true for the addresses that may be contacted.
pub type AddressFilter = Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>;

/// The settings for connections to a target.
#[derive(Clone, Default)]
pub struct TargetOptions {
    /// The trusted CAs. Without them, only plain HTTP works.
    pub tls: Option<ClientConfig>,
    /// The filter for a target that a tenant has chosen. With it, no HTTP proxy is used.
    pub filter: Option<AddressFilter>,
}

/// A failure of a [`Store`]. As a response, it tells the [`Tunnel`](super::Tunnel) what restic cannot see.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The file does not exist.
    #[error("no such file")]
    NotFound,
    /// A retry would fail too.
    #[error(transparent)]
    Permanent(BackupFailure),
    /// restic should retry the request.
    #[error(transparent)]
    Transient(BackupFailure),
}

impl StoreError {
    /// Returns the error for a target that does not respond properly.
    pub fn unreachable(detail: impl ToString) -> Self {
        Self::Transient(BackupFailure::new(BackupCause::Unreachable, detail.to_string()))
    }

    /// Returns the error for a request that was lost between the cluster's machines.
    pub fn interrupted(detail: impl ToString) -> Self {
        Self::Transient(BackupFailure::new(BackupCause::Interrupted, detail.to_string()))
    }

    /// Returns the error for missing or rejected credentials.
    pub fn denied(detail: impl ToString) -> Self {
        Self::Permanent(BackupFailure::new(BackupCause::AccessDenied, detail.to_string()))
    }

    /// Returns the error for a range that begins beyond the end of a file.
    pub(super) fn truncated() -> Self {
        Self::Permanent(BackupFailure::new(BackupCause::Damaged, "a file is too short"))
    }

    /// Returns the error for a failed write to a target that has no specific error for a lack of space.
    pub(super) fn maybe_full(detail: impl std::fmt::Display) -> Self {
        let detail = format!("it rejects writes, possibly for another reason: {detail}");
        Self::Transient(BackupFailure::new(BackupCause::TargetFull, detail))
    }
}

impl IntoResponse for StoreError {
    fn into_response(self) -> Response {
        let (status, failure) = match self {
            Self::NotFound => return StatusCode::NOT_FOUND.into_response(),
            Self::Permanent(failure) if failure.cause == BackupCause::TargetFull => {
                (StatusCode::INSUFFICIENT_STORAGE, failure)
            }
            Self::Permanent(failure) => (StatusCode::FORBIDDEN, failure),
            Self::Transient(failure) => (StatusCode::BAD_GATEWAY, failure),
        };
        let header = serde_json::to_vec(&failure).ok().and_then(|json| HeaderValue::from_bytes(&json).ok());
        (status, header.map(|value| [(FAILURE_HEADER, value)]), ()).into_response()
    }
}

/// Calls the same method of whichever backend a store has.
macro_rules! delegate {
    ($store:expr, $($call:tt)+) => {
        match &$store.0 {
            Storage::Directory(store) => store.$($call)+.await,
            Storage::S3(store) => store.$($call)+.await,
            Storage::Sftp(store) => store.$($call)+.await,
        }
    };
}

impl Store {
    /// Returns the store of the repository `id` in the directory `parent`, which is never created.
    pub fn in_directory(parent: &Path, id: RepositoryId) -> Self {
        Self(Storage::Directory(DirectoryStore { parent: parent.to_owned(), name: id.to_string() }))
    }

    /// Connects to the repository `id` in a target. `secrets` has the values of the secrets that the target names.
    ///
    /// # Errors
    /// The target is a node, is unreachable, has a forbidden address or the wrong identity, or rejects the login.
    pub async fn open(
        target: &BackupTarget,
        id: RepositoryId,
        secrets: &BTreeMap<SecretName, SecretValue>,
        options: TargetOptions,
    ) -> Result<Self, StoreError> {
        let location = Location::of(target, &id.to_string(), secrets);
        let login = location.map_err(|error| StoreError::Permanent(error.into()))?.backend;
        let target = target.clone();
        let open = async move {
            let backend = match (target, login) {
                (BackupTarget::S3 { url, .. }, Login::S3 { access_key, secret_key, region }) => {
                    let [key, secret] = [&access_key, &secret_key].map(|value| value.text().unwrap_or_default());
                    let credentials = rusty_s3::Credentials::new(key, secret);
                    Storage::S3(S3Store::open(&format!("{url}/{id}"), credentials, region, &options).await?)
                }
                (BackupTarget::Sftp { path, .. }, Login::Sftp(login)) => {
                    Storage::Sftp(SftpStore::open(&login, format!("{path}/{id}"), &options).await?)
                }
                (BackupTarget::Directory { path }, _) => {
                    Storage::Directory(DirectoryStore::open(PathBuf::from(path), id.to_string()).await?)
                }
                _ => return Err(StoreError::unreachable("only its agent can open a repository on a node")),
            };
            Ok(Self(backend))
        };
        let opened = timeout(OPEN_TIMEOUT, isolated(open)).await;
        opened.map_err(|_| StoreError::unreachable(format!("no response within {}s", OPEN_TIMEOUT.as_secs())))?
    }

    /// Creates the directories that are missing.
    pub(super) async fn create(&self) -> Result<(), StoreError> {
        delegate!(self, create())
    }

    pub(super) async fn size(&self, file: &FileName) -> Result<u64, StoreError> {
        delegate!(self, size(file))
    }

    pub(super) async fn read(&self, file: &FileName, range: Option<&HeaderValue>) -> Result<Response, StoreError> {
        delegate!(self, read(file, range))
    }

    pub(super) async fn list(&self, directory: &'static str, listing: &Listing) -> Result<(), StoreError> {
        delegate!(self, list(directory, listing))
    }

    /// Stores a file atomically and durably. If its content fails, nothing changes.
    pub(super) async fn write(&self, file: &FileName, upload: Upload) -> Result<(), StoreError> {
        delegate!(self, write(file, upload))
    }

    /// Deletes a file durably: restic deletes an index before the pack files that it refers to.
    pub(super) async fn delete(&self, file: &FileName) -> Result<(), StoreError> {
        delegate!(self, delete(file))
    }
}

impl TargetOptions {
    /// Returns the addresses of a host. They must be used as they are, because the next lookup could give others.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, StoreError> {
        let found = tokio::net::lookup_host((host.trim_matches(['[', ']']), port)).await;
        let mut addresses = Vec::from_iter(found.map_err(|error| StoreError::unreachable(format!("{host}: {error}")))?);
        addresses.retain(|address| {
            self.filter.as_ref().is_none_or(|allows| allows(SocketAddr::new(address.ip().to_canonical(), port)))
        });
        if addresses.is_empty() {
            let detail = format!(
                "the egress policy denies {host}:{port}; an operator can add its address to namespace(egress = […])"
            );
            return Err(StoreError::Permanent(BackupFailure::new(BackupCause::Other, detail)));
        }
        Ok(addresses)
    }
}

/// The content of a file that is being stored.
pub(super) struct Upload {
    pub(super) length: u64,
    /// The SHA-256 hash, in hexadecimal digits.
    pub(super) hash: String,
    /// Exactly `length` bytes, or fewer and an error.
    pub(super) content: BoxStream<'static, io::Result<Bytes>>,
}

impl Upload {
    /// Creates an upload that fails if `content` ends early, as it does when its sender is dropped.
    pub(super) fn checked(
        length: u64,
        hash: String,
        content: impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static,
    ) -> Self {
        let content = try_unfold((content, length), |(mut content, missing)| async move {
            if missing == 0 {
                return Ok(None);
            }
            let chunk = content.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
            let missing = missing.saturating_sub(chunk.len() as u64);
            Ok(Some((chunk, (content, missing))))
        });
        Self { length, hash, content: content.boxed() }
    }

    /// Returns a name for the incomplete file that no other machine uses.
    pub(super) fn temporary_name() -> Result<String, StoreError> {
        let random = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new());
        Ok(HEXLOWER.encode(&random.map_err(|_| StoreError::interrupted("no random numbers"))?.expose()))
    }
}

/// A listing that is sent as JSON while it is read.
pub(super) struct Listing {
    pages: mpsc::Sender<Result<Bytes, StoreError>>,
    /// The text that has not been sent, and the character before the next entry.
    pending: Mutex<(String, char)>,
}

impl Listing {
    const PAGE_BYTES: usize = 32 << 10;

    pub(super) fn new() -> (Self, mpsc::Receiver<Result<Bytes, StoreError>>) {
        let (pages, receiver) = mpsc::channel(2);
        (Self { pages, pending: Mutex::new(("[".into(), ' ')) }, receiver)
    }

    /// Adds a file, unless no client can have written it.
    pub(super) async fn add(&self, name: &str, size: u64) {
        if !is_hex(name, 64) && crate::WalFile::parse(name).is_none() {
            return;
        }
        let (text, separator) = &mut *self.pending.lock().await;
        text.push_str(&format!(r#"{}{{"name":"{name}","size":{size}}}"#, std::mem::replace(separator, ',')));
        if text.len() >= Self::PAGE_BYTES {
            // `abandoned` ends a listing that nobody reads.
            let _ = self.pages.send(Ok(std::mem::take(text).into())).await;
        }
    }

    pub(super) async fn finish(&self, result: Result<(), StoreError>) {
        let rest = std::mem::take(&mut self.pending.lock().await.0);
        // The client may have left.
        let _ = self.pages.send(result.map(|()| format!("{rest}]").into())).await;
    }

    pub(super) async fn abandoned(&self) {
        self.pages.closed().await;
    }
}

/// Responds with the requested range of a file of `size` bytes. `content` returns the bytes of a range.
pub(super) fn download(size: u64, range: Option<&HeaderValue>, content: impl FnOnce(Range<u64>) -> Body) -> Response {
    let Some(Range { start, end }) = range.map_or(Some(0..size), |range| parse_range(range, size)) else {
        return StoreError::truncated().into_response();
    };
    let sent = range.map(|_| [(CONTENT_RANGE, format!("bytes {start}-{}/{size}", end - 1))]);
    let status = if range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    (status, sent, [(CONTENT_LENGTH, end - start)], content(start..end)).into_response()
}

/// Parses the two forms that restic sends, `bytes=0-99` and `bytes=100-`. The result is not empty, and within `size`.
fn parse_range(range: &HeaderValue, size: u64) -> Option<Range<u64>> {
    let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { size } else { last.parse::<u64>().ok()?.saturating_add(1).min(size) };
    Some(first.parse().ok()?..end).filter(|range| !range.is_empty())
}

/// Runs `work` on the threads for backups, until it ends or the future is dropped. So neither hashing and encryption, nor a hostile
/// target, nor a hung mount can delay Raft messages or heartbeats.
pub(super) async fn isolated<T, E>(work: impl Future<Output = Result<T, E>> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<StoreError> + Send + 'static,
{
    static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
        let threads = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, 4));
        Builder::new_multi_thread().worker_threads(threads).thread_name("backups").enable_all().build()
    });
    let runtime = RUNTIME.as_ref().map_err(StoreError::interrupted)?;
    // A set aborts its tasks when it is dropped.
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime.handle());
    task.join_next().await.expect("the set has a task").map_err(StoreError::interrupted)?
}
