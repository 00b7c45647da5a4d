use std::path::PathBuf;
use std::sync::Arc;

use icefield_api::ErrorCode;
use icefield_metrics::history::{History, HistoryError};
use icefield_raft::blocking;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::error::ApiError;

/// The history in a server's directory. It is opened when it is needed, and opened again after a failure. A corrupt one is removed, and so
/// comes back from the other servers.
pub(crate) struct HistoryStore {
    path: PathBuf,
    open: Arc<Mutex<Option<Arc<History>>>>,
    /// Limits the threads that read for clients.
    readers: Semaphore,
}

impl HistoryStore {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, open: Arc::default(), readers: Semaphore::new(4) }
    }

    /// Runs a client's query against the history, subject to the reader limit.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&History) -> Result<T, HistoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let _guard = self.readers.acquire().await;
        let failure = || ApiError::new(ErrorCode::Unavailable, "cannot read the metrics history; see the server log");
        self.with(work).await.ok_or_else(failure)
    }

    /// Uses the history on a thread that may block. Returns `None` if that fails, and logs why.
    pub(super) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&History) -> Result<T, HistoryError> + Send + 'static,
    ) -> Option<T> {
        let open = Arc::clone(&self.open);
        let path = self.path.clone();
        let worked = blocking(move || {
            let history = match &mut *open.lock() {
                Some(history) => Arc::clone(history),
                closed => Arc::clone(closed.insert(Arc::new(History::open(&path)?))),
            };
            work(&history)
        });
        let is_damaged = match worked.await {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(error)) => {
                tracing::warn!("{error}");
                error.is_corruption()
            }
            // The database trusts its pages, and panics on corrupt ones.
            Err(_) => true,
        };
        let open = Arc::clone(&self.open);
        let path = self.path.clone();
        let closed = blocking(move || {
            let mut open = open.lock();
            if is_damaged && std::fs::remove_file(&path).is_ok() {
                tracing::warn!(path = %path.display(), "the metrics history was corrupt; restoring it from the other servers");
            }
            *open = None;
        });
        closed.await.ok().and(None)
    }

    /// Returns the size of the file, in bytes.
    pub(super) fn size(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |file| file.len())
    }
}
