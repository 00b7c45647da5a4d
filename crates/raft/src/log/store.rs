use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader};
use tokio::sync::watch;

use super::early_replication::EarlyReplication;
use super::flushed::Flushed;
use super::recent::RecentEntries;
use super::writer::LogWriter;
use super::{Change, LogError, LogFiles};
use crate::blocking::blocking;
use crate::disk::Disk;
use crate::folder_error::FolderError;
use crate::types::{Entry, LogId, Membership, StorageError, StorageIOError, TypeConfig, Vote};

/// The log as Raft uses it: all entries are on the disk, and the newest ones also in memory.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    shared: Arc<SharedLog>,
}

#[derive(Debug)]
struct SharedLog {
    writer: LogWriter,
    recent: Mutex<RecentEntries>,
    early: Mutex<EarlyReplication>,
    disk: Arc<LogFiles>,
}

impl LogStore {
    /// The maximum size of the entries in one message to another server, in bytes.
    const MAX_MESSAGE: usize = 4 << 20;

    /// Opens the log, or creates it if there is none.
    pub(crate) async fn open(disk: Arc<dyn Disk>) -> Result<Self, FolderError> {
        let log = {
            let disk = Arc::clone(&disk);
            blocking(move || LogFiles::open(disk)).await
        };
        let io = |source| FolderError::Io { path: disk.path(""), source };
        let log = Arc::new(log.map_err(|error| io(io::Error::other(error)))??);
        let (_, last) = log.last_ids().map_err(|error| io(io::Error::other(error)))?;
        let last = last.map_or(0, |id| id.index);
        let writer = LogWriter::start(Arc::clone(&log), last, disk.latency()).map_err(io)?;
        let (recent, early) = Default::default();
        Ok(Self { shared: Arc::new(SharedLog { writer, recent, early, disk: log }) })
    }

    /// Returns true if nothing was ever written to the log.
    pub(crate) async fn is_fresh(&self) -> Result<bool, StorageError> {
        let (_, last) = self.on_disk(LogFiles::last_ids).await?;
        Ok(last.is_none() && self.shared.disk.vote().is_none())
    }

    /// Gives up the lead that this server had when it stopped. `me` is Raft's number for the server.
    ///
    /// Raft itself would let the server continue to lead in the same term. But entries that are committed may be
    /// missing here, or not be known to be committed, because the other servers may have had them on their disks before
    /// this one. The server would answer reads without these entries, and give their log indices to other entries.
    pub(crate) async fn step_down(&self, me: u64) -> Result<(), StorageError> {
        match self.shared.disk.vote() {
            Some(vote) if vote.committed && vote.leader_id.node_id == me => {
                // The server only remembers that it voted for itself in that term, which does not hinder the election
                // of another leader.
                self.change(Change::Vote(Vote::new(vote.leader_id.term, me))).await
            }
            _ => Ok(()),
        }
    }

    /// Waits until nobody else uses the log, and closes its files.
    pub(crate) async fn close(self) {
        let SharedLog { writer, disk, .. } = alone(self.shared).await;
        writer.close().await;
        drop(alone(disk).await);
    }

    /// Returns the value that tells up to which entry the log is on the disk.
    pub(crate) fn flushed(&self) -> Arc<Flushed> {
        self.shared.writer.flushed()
    }

    /// Returns a receiver for the reason why the log has failed after Raft was told that its entries are written.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.shared.writer.failure()
    }

    /// Records that, according to Raft, this server leads by `vote` in a group with this membership.
    pub(crate) fn leads(&self, vote: Vote, membership: &Membership) {
        self.early().leads(vote, membership);
    }

    fn early(&self) -> MutexGuard<'_, EarlyReplication> {
        self.shared.early.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn recent(&self) -> MutexGuard<'_, RecentEntries> {
        self.shared.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first entries of `range`, up to `bytes` in total but at least one.
    async fn read(&self, range: Range<u64>, bytes: usize) -> Result<Vec<Entry>, StorageError> {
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
    ) -> Result<T, StorageError> {
        let disk = Arc::clone(&self.shared.disk);
        let result = blocking(move || read(&disk)).await;
        let result = result.map_err(|error| AnyError::new(&error));
        let result = result.and_then(|result| result.map_err(|error| AnyError::new(&error)));
        result.map_err(|error| StorageIOError::read_logs(error).into())
    }

    async fn change(&self, change: Change) -> Result<(), StorageError> {
        self.shared.writer.write(change).await.map_err(|error| StorageIOError::write_logs(&error).into())
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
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

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        self.read(start..end, Self::MAX_MESSAGE).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let (last_purged_log_id, last_log_id) = self.on_disk(LogFiles::last_ids).await?;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.early().voted(vote);
        let written = self.shared.writer.write(Change::Vote(*vote)).await;
        written.map_err(|error| StorageIOError::write_vote(&error).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.shared.disk.vote())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.shared.writer.committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.shared.disk.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let may_send_early = self.early().may_send_early(&entries);
        let mut encoded = Vec::with_capacity(entries.len());
        {
            let mut recent = self.recent();
            for entry in entries {
                let bytes = super::encode(&entry)
                    .map_err(|error| StorageIOError::write_log_entry(entry.log_id, AnyError::new(&error)))?;
                let index = entry.log_id.index;
                let size = bytes.len();
                recent.push(entry, size);
                encoded.push((index, bytes));
            }
            recent.shrink(self.shared.writer.flushed().get());
        }
        if may_send_early {
            self.shared.writer.append_early(encoded, callback);
        } else {
            self.shared.writer.append(encoded, callback);
        }
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.recent().truncate(log_id.index);
        self.early().truncated(log_id.index);
        self.change(Change::Truncate(log_id.index)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.recent().purge(log_id.index);
        self.change(Change::Purge(log_id)).await
    }
}

/// Waits until nobody else holds the value, and returns it.
async fn alone<T>(mut shared: Arc<T>) -> T {
    const PAUSE: Duration = Duration::from_millis(2);
    loop {
        match Arc::try_unwrap(shared) {
            Ok(value) => return value,
            Err(still) => shared = still,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
