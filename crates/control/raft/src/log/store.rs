use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};

use super::recent::RecentEntries;
use super::writer::LogWriter;
use super::{Change, LogError, LogFiles};
use crate::blocking::blocking;
use crate::directory_error::DirectoryError;
use crate::disk::Disk;
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// Raft's log storage, with an in-memory cache of the newest entries.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    shared: Arc<SharedLog>,
}

#[derive(Debug)]
struct SharedLog {
    writer: LogWriter,
    recent: Mutex<RecentEntries>,
    disk: Arc<LogFiles>,
}

impl LogStore {
    /// The maximum size of the entries in one message to another server, in bytes.
    const MAX_MESSAGE_BYTES: usize = 4 << 20;

    /// Opens the log, or creates it if there is none.
    pub(crate) async fn open(disk: Arc<dyn Disk>) -> Result<Self, DirectoryError> {
        let log = {
            let disk = Arc::clone(&disk);
            blocking(move || LogFiles::open(disk)).await
        };
        let io = |source| DirectoryError::Io { path: disk.path(""), source };
        let log = Arc::new(log.map_err(|error| io(io::Error::other(error)))??);
        let (_, last) = log.last_ids().map_err(|error| io(io::Error::other(error)))?;
        let last = last.map_or(0, |id| id.index);
        let writer = LogWriter::start(Arc::clone(&log), last, disk.latency()).map_err(io)?;
        Ok(Self { shared: Arc::new(SharedLog { writer, recent: Mutex::default(), disk: log }) })
    }

    /// Returns true if nothing was ever written to the log.
    pub(crate) async fn is_fresh(&self) -> io::Result<bool> {
        let (_, last) = self.on_disk(LogFiles::last_ids).await?;
        Ok(last.is_none() && self.shared.disk.vote().is_none())
    }

    /// Waits until all other handles are dropped, and closes the log files.
    pub(crate) async fn close(self) {
        let SharedLog { writer, disk, .. } = unwrap_when_unique(self.shared).await;
        writer.close().await;
        drop(unwrap_when_unique(disk).await);
    }

    /// Returns the index of the newest entry on the disk, which the writer keeps up to date.
    pub(crate) fn flushed(&self) -> Arc<AtomicU64> {
        self.shared.writer.flushed()
    }

    fn recent(&self) -> MutexGuard<'_, RecentEntries> {
        self.shared.recent.lock()
    }

    /// Returns the first entries of `range`, up to `bytes` in total but at least one.
    async fn read(&self, range: Range<u64>, bytes: usize) -> io::Result<Vec<Entry>> {
        let (recent, first) = self.recent().read(&range);
        let mut entries = Vec::new();
        let mut left = bytes;
        if range.start < first {
            let from_disk = range.start..range.end.min(first);
            let (old, complete) = self.on_disk(move |disk| disk.read(&from_disk, bytes)).await?;
            left = left.saturating_sub(old.iter().map(|(_, size)| size).sum());
            entries.extend(old.into_iter().map(|(entry, _)| entry));
            if !complete {
                return Ok(entries);
            }
        }
        for (entry, size) in recent {
            if !entries.is_empty() && size > left {
                break;
            }
            left = left.saturating_sub(size);
            entries.push(entry);
        }
        Ok(entries)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&LogFiles) -> Result<T, LogError> + Send + 'static,
    ) -> io::Result<T> {
        let disk = Arc::clone(&self.shared.disk);
        blocking(move || read(&disk)).await?.map_err(io::Error::other)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        if start >= end { Ok(Vec::new()) } else { self.read(start..end, usize::MAX).await }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, Self::MAX_MESSAGE_BYTES).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.disk.vote())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (last_purged_log_id, last_log_id) = self.on_disk(LogFiles::last_ids).await?;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.shared.writer.write(Change::Vote(*vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.writer.committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.disk.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut recent = self.recent();
        for entry in entries {
            let bytes = super::encode(&entry).map_err(io::Error::other)?;
            let index = entry.log_id.index;
            recent.push(entry, bytes.len());
            encoded.push((index, bytes));
        }
        recent.shrink(self.flushed().load(Ordering::Acquire));
        self.shared.writer.append(encoded, callback);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        self.recent().truncate(from);
        self.shared.writer.write(Change::Truncate(from)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.recent().purge(log_id.index);
        self.shared.writer.write(Change::Purge(log_id)).await
    }
}

/// Waits until this is the last reference, and unwraps the value.
async fn unwrap_when_unique<T>(mut shared: Arc<T>) -> T {
    const PAUSE: Duration = Duration::from_millis(2);
    loop {
        match Arc::try_unwrap(shared) {
            Ok(value) => return value,
            Err(still) => shared = still,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
