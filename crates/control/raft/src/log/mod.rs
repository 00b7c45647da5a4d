//! The write-ahead log, which holds Raft's entries and persistent state.
//!
//! The log is a sequence of append-only files, `log-00000001` and so on. Each write is one `frame` of `record`s and costs one fsync.
//! Replaying all files yields the `contents`: the vote, and the location of each entry. Each new file repeats the persistent state, so
//! older files can be deleted once their entries are purged.
//!
//! `store` is the log as Raft uses it, with the newest entries in memory (`recent`). Only `writer` writes to the files.

mod contents;
mod error;
mod frame;
mod mark;
mod recent;
mod record;
mod store;
mod tail;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use contents::{Contents, EntryLocation};
pub(super) use error::LogError;
use parking_lot::{Mutex, MutexGuard};
pub(super) use store::LogStore;
use tail::Tail;

use self::error::Corruption;
use self::frame::Frame;
use self::tail::LastFile;
use super::disk::{Disk, DiskLock};
use super::types::{Entry, LogId, Vote};
use crate::directory_error::DirectoryError;

/// The log files, which hold the entries and Raft's persistent state.
#[derive(Debug)]
pub(super) struct LogFiles {
    disk: Arc<dyn Disk>,
    tail: Mutex<Tail>,
    contents: Mutex<Contents>,
    /// The lock that keeps other servers from using the directory.
    _lock: Box<dyn DiskLock>,
}

/// A change to the log's files.
#[derive(Debug)]
pub(super) enum Change {
    /// Adds encoded entries, each with its log index.
    Append(Vec<(u64, Vec<u8>)>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to this one, which are part of a snapshot.
    Purge(LogId),
    /// Records this server's vote.
    Vote(Vote),
}

impl LogFiles {
    /// Writes all changes atomically and durably.
    ///
    /// If the write fails, none of them was made, and the same changes may be written again.
    pub(super) fn write(&self, changes: &[Change], committed: Option<LogId>) -> Result<(), LogError> {
        let mut records = Vec::new();
        changes.iter().try_for_each(|change| record::change(&mut records, change))?;
        committed.iter().try_for_each(|committed| record::committed(&mut records, committed))?;
        let mut tail = self.tail.lock();
        match tail.write(&records, &*self.disk, &self.contents) {
            // The disk is full, which is what the reserved space is for.
            Err(error) if error.is_full() && self.disk.release().is_ok() => {
                tail.write(&records, &*self.disk, &self.contents)?;
            }
            written => written?,
        }
        if changes.iter().any(|change| matches!(change, Change::Purge(_)))
            && let Err(error) = self.remove_obsolete()
        {
            // The changes are on the disk. If this failed, the caller would write them a second time.
            tracing::warn!(%error, "cannot remove old Raft log files; retrying at the next purge");
        }
        Ok(())
    }

    /// Updates the marker file with the last write's sequence number. The write may be acknowledged first, because the marker only detects
    /// corruption.
    pub(super) fn mark(&self) -> io::Result<()> {
        let next = self.tail.lock().next;
        mark::set(&*self.disk, next - 1)
    }

    /// Removes the files that are no longer needed. The oldest go first, so that there is never a gap between the
    /// remaining ones.
    fn remove_obsolete(&self) -> io::Result<()> {
        let last_obsolete_file = self.contents().last_obsolete_file();
        while let Some(oldest) =
            self.contents().files.first_entry().filter(|file| Some(*file.key()) <= last_obsolete_file)
        {
            self.disk.remove(&name(*oldest.key()))?;
            oldest.remove();
        }
        Ok(())
    }

    /// Returns the entries of `range` with their sizes in bytes, up to `bytes` in total but at least one, and true if
    /// none had to be omitted.
    pub(super) fn read(&self, range: &Range<u64>, bytes: usize) -> Result<(Vec<(Entry, usize)>, bool), LogError> {
        let (found, complete) = self.contents().range(range, bytes);
        let entries: Result<_, LogError> = found.iter().map(|found| Ok((read_entry(found)?, found.length))).collect();
        Ok((entries?, complete))
    }

    /// Returns the newest purged entry, and the newest entry of all, which may be the same one.
    pub(super) fn last_ids(&self) -> Result<(Option<LogId>, Option<LogId>), LogError> {
        let (purged, last) = {
            let contents = self.contents();
            (contents.purged, contents.last())
        };
        let last = last.map(|last| Ok::<LogId, LogError>(read_entry(&last)?.log_id)).transpose()?;
        Ok((purged, last.or(purged)))
    }

    /// Returns this server's last vote.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.contents().vote
    }

    /// Returns the newest entry that was known to be committed at the time of the last write.
    pub(super) fn committed(&self) -> Option<LogId> {
        self.contents().committed
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock()
    }

    /// Opens the log, or creates it if there is none.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> Result<Self, DirectoryError> {
        let unusable = |file: &str, source| DirectoryError::Io { path: disk.path(file), source };
        let lock = disk.lock().map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => DirectoryError::InUse { path: disk.path("") },
            _ => unusable("", source),
        })?;
        let (contents, mut tail) = read(&*disk).map_err(|error| match error {
            LogError::Damaged { file, reason } => {
                DirectoryError::Damaged { path: disk.path(&file), reason: reason.to_string() }
            }
            LogError::Io(source) => unusable("", source),
            LogError::TooLarge => DirectoryError::Damaged { path: disk.path(""), reason: error.to_string() },
        })?;
        let contents = Mutex::new(contents);
        if tail.file.is_none() {
            tail.begin(0, &*disk, &contents).map_err(|error| unusable(&name(1), io::Error::other(error)))?;
        }
        Ok(Self { disk, tail: Mutex::new(tail), contents, _lock: lock })
    }
}

/// Replays the log files, and finds the next write position.
fn read(disk: &dyn Disk) -> Result<(Contents, Tail), LogError> {
    let mut contents = Contents::default();
    let mut tail = Tail { next: 1, file: None };
    let numbers = numbers(disk)?;
    for number in &numbers {
        let is_first = tail.file.is_none();
        let damaged = |reason| LogError::Damaged { file: name(*number), reason };
        let bytes = disk.read(&name(*number))?.unwrap_or_default();
        let frames = Frame::scan(&bytes, (!is_first).then_some(tail.next)).map_err(damaged)?;
        let Some(last) = frames.last() else {
            // A crash interrupted the creation of this file.
            if Some(number) == numbers.last() && (!is_first || !mark::is_set(disk)?) {
                disk.remove(&name(*number))?;
                break;
            }
            return Err(damaged(if bytes.is_empty() { Corruption::EmptyFile } else { Corruption::NotALog }));
        };
        if let Some(before) = &tail.file
            && before.number + 1 != *number
        {
            return Err(damaged(Corruption::MissingPreviousFile(name(number - 1))));
        }
        for frame in &frames {
            let take = |record| contents.take(record, *number);
            record::read(&bytes[frame.body.clone()], frame.body.start, take).map_err(damaged)?;
        }
        let file = disk.open(&name(*number))?;
        contents.files.insert(*number, Arc::clone(&file));
        let length = disk.log_file().max(bytes.len() as u64);
        tail = Tail {
            next: last.number + 1,
            file: Some(LastFile { number: *number, file, at: last.end() as u64, length }),
        };
    }
    let file = name(tail.file.as_ref().map_or(1, |last| last.number));
    let damaged = |reason| LogError::Damaged { file: file.clone(), reason };
    contents.check().map_err(damaged)?;
    if tail.file.is_none() && mark::is_set(disk)? {
        return Err(damaged(Corruption::MissingFile));
    }
    match mark::get(disk)? {
        Some(marked) if marked >= tail.next => {
            let last = tail.next - 1;
            Err(damaged(Corruption::LostWrites { last, marked }))
        }
        _ => Ok((contents, tail)),
    }
}

/// The prefix of the names of the log's files. Their numbers follow it.
const NAME: &str = "log-";

/// Returns the name of the log file with this number.
fn name(number: u64) -> String {
    format!("{NAME}{number:08}")
}

/// Returns the numbers of the log's files, the oldest first.
fn numbers(disk: &dyn Disk) -> io::Result<Vec<u64>> {
    let names = disk.names()?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.strip_prefix(NAME)?.parse().ok()).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the names of the log's files, the oldest first.
pub(super) fn files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    Ok(numbers(disk)?.into_iter().map(name).collect())
}

/// Removes the log, the newest files first. If this is interrupted, the remaining files are rejected as damaged, or
/// removed by the next call.
pub(super) fn remove(disk: &dyn Disk) -> io::Result<()> {
    for number in numbers(disk)?.into_iter().rev() {
        disk.remove(&name(number))?;
    }
    mark::clear(disk)
}

/// The length of the hash before each entry, in bytes.
const HASH_SIZE: usize = 8;

/// Encodes an entry as its hash followed by its JSON. It has a hash of its own because it is read without the rest of
/// its frame.
fn encode(entry: &Entry) -> Result<Vec<u8>, LogError> {
    let mut bytes = vec![0; HASH_SIZE];
    serde_json::to_writer(&mut bytes, entry).map_err(|error| LogError::Io(error.into()))?;
    let hash = blake3::hash(&bytes[HASH_SIZE..]);
    bytes[..HASH_SIZE].copy_from_slice(&hash.as_bytes()[..HASH_SIZE]);
    Ok(bytes)
}

/// Returns the JSON of an encoded entry, or `None` if its hash does not match.
fn verified_json(bytes: &[u8]) -> Option<&[u8]> {
    let (seal, json) = bytes.split_at_checked(HASH_SIZE)?;
    (blake3::hash(json).as_bytes()[..HASH_SIZE] == *seal).then_some(json)
}

fn read_entry(found: &EntryLocation) -> Result<Entry, LogError> {
    let damaged = |reason| LogError::Damaged { file: name(found.number), reason };
    let mut bytes = vec![0; found.length];
    found.file.read_at(found.at, &mut bytes)?;
    let json = verified_json(&bytes).ok_or_else(|| damaged(error::Corruption::HashMismatch))?;
    serde_json::from_slice(json).map_err(|error| damaged(error.into()))
}
