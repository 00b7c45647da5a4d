use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::Change;
use super::error::Corruption;
use super::record::Record;
use crate::disk::DiskFile;
use crate::types::{LogId, Vote};

/// The in-memory index of the log files: Raft's persistent state, and the location of each entry.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// This server's last vote.
    pub(super) vote: Option<Vote>,
    /// The newest entry that was known to be committed at the time of the last write.
    pub(super) committed: Option<LogId>,
    /// The newest purged entry.
    pub(super) purged: Option<LogId>,
    /// The files, by their numbers.
    pub(super) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    /// The log index of the first entry in `entries`.
    first: u64,
    entries: VecDeque<Place>,
}

/// The location of an entry in the log's files.
#[derive(Debug, Clone, Copy)]
struct Place {
    file: u64,
    at: u32,
    length: u32,
}

/// The location of an entry, with the open file to read it from.
#[derive(Debug)]
pub(super) struct EntryLocation {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) number: u64,
    pub(super) at: u64,
    pub(super) length: usize,
}

impl Contents {
    /// Applies a record from the file with the number `file`.
    pub(super) fn take(&mut self, record: Record, file: u64) -> Result<(), Corruption> {
        match record {
            Record::Entry { index, place } => {
                let end = self.first + self.entries.len() as u64;
                if self.entries.is_empty() {
                    self.first = index;
                } else if index != end {
                    return Err(Corruption::EntryOutOfOrder { index, previous: end - 1 });
                }
                let number = |place: usize| u32::try_from(place).map_err(|_| Corruption::OffsetOverflow(index));
                let at = number(place.start)?;
                let length = number(place.len())?;
                self.entries.push_back(Place { file, at, length });
            }
            Record::Truncate(from) => {
                let kept = usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX);
                self.entries.truncate(kept);
            }
            Record::Purge(upto) => {
                let gone = usize::try_from((upto.index + 1).saturating_sub(self.first)).unwrap_or(usize::MAX);
                let gone = gone.min(self.entries.len());
                self.entries.drain(..gone);
                self.first += gone as u64;
                self.purged = Some(upto);
            }
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(committed) => self.committed = Some(committed),
        }
        Ok(())
    }

    /// Checks that the entries follow the purged ones without a gap.
    pub(super) fn check(&self) -> Result<(), Corruption> {
        let expected = self.purged.map_or(0, |purged| purged.index + 1);
        match self.entries.is_empty() || self.first <= expected.max(1) {
            true => Ok(()),
            false => Err(Corruption::MissingEntries { first: self.first, expected }),
        }
    }

    /// Returns the persistent state to repeat at the start of a new file, so that older files can be deleted.
    pub(super) fn persistent_state(&self) -> Vec<Change> {
        self.purged.map(Change::Purge).into_iter().chain(self.vote.map(Change::Vote)).collect()
    }

    /// Returns the number of the newest file that can be removed, together with all files before it.
    pub(super) fn last_obsolete_file(&self) -> Option<u64> {
        let needed = match self.entries.front() {
            Some(first) => first.file,
            None => *self.files.last_key_value()?.0,
        };
        self.files.range(..needed).next_back().map(|(number, _)| *number)
    }

    /// Returns the newest entry.
    pub(super) fn last(&self) -> Option<EntryLocation> {
        self.entries.back().and_then(|place| self.find(place))
    }

    /// Returns the entries of `range`, up to `bytes` in total but at least one, and true if none had to be omitted.
    pub(super) fn range(&self, range: &Range<u64>, bytes: usize) -> (Vec<EntryLocation>, bool) {
        let skip = usize::try_from(range.start.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let count = usize::try_from(range.end.saturating_sub(self.first.max(range.start))).unwrap_or(usize::MAX);
        let mut found = Vec::new();
        let mut total = 0;
        for entry in self.entries.iter().skip(skip).take(count).filter_map(|place| self.find(place)) {
            total += entry.length;
            if !found.is_empty() && total > bytes {
                return (found, false);
            }
            found.push(entry);
        }
        (found, true)
    }

    fn find(&self, place: &Place) -> Option<EntryLocation> {
        let file = Arc::clone(self.files.get(&place.file)?);
        Some(EntryLocation { file, number: place.file, at: place.at.into(), length: place.length as usize })
    }
}
