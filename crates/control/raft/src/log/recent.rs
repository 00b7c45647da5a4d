use std::collections::VecDeque;
use std::ops::Range;

use crate::types::Entry;

/// The newest log entries, in memory. They can be read before they are written, and replicated and applied without
/// reading the disk.
#[derive(Debug, Default)]
pub(super) struct RecentEntries {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl RecentEntries {
    /// The maximum size of all entries in memory, in bytes. The disk has the older ones.
    const KEEP_BYTES: usize = 16 << 20;
    /// The maximum number of entries in memory.
    const KEEP_ENTRIES: usize = 4_096;

    /// Adds the entry that follows the newest one. `size` is its size on the disk in bytes.
    pub(super) fn push(&mut self, entry: Entry, size: usize) {
        self.bytes += size;
        self.entries.push_back((entry, size));
    }

    /// Drops the oldest entries beyond these limits, but none after `flushed`, because those are not on the disk yet.
    pub(super) fn shrink(&mut self, flushed: u64) {
        while self.bytes > Self::KEEP_BYTES || self.entries.len() > Self::KEEP_ENTRIES {
            match self.entries.front() {
                Some((entry, _)) if entry.log_id.index <= flushed => self.pop_front(),
                _ => return,
            }
        }
    }

    /// Drops the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        while self.entries.back().is_some_and(|(entry, _)| entry.log_id.index >= index) {
            if let Some((_, size)) = self.entries.pop_back() {
                self.bytes -= size;
            }
        }
    }

    /// Drops the entries up to `index`.
    pub(super) fn purge(&mut self, index: u64) {
        while self.entries.front().is_some_and(|(entry, _)| entry.log_id.index <= index) {
            self.pop_front();
        }
    }

    /// Returns the entries of `range` that are in memory, with their sizes, and the log index of the oldest entry in
    /// memory (`u64::MAX` if there is none).
    pub(super) fn read(&self, range: &Range<u64>) -> (Vec<(Entry, usize)>, u64) {
        let Some((first, _)) = self.entries.front() else { return (Vec::new(), u64::MAX) };
        let first = first.log_id.index;
        let skip = usize::try_from(range.start.saturating_sub(first)).unwrap_or(usize::MAX);
        let wanted = self.entries.iter().skip(skip).take_while(|(entry, _)| entry.log_id.index < range.end);
        (wanted.cloned().collect(), first)
    }

    fn pop_front(&mut self) {
        if let Some((_, size)) = self.entries.pop_front() {
            self.bytes -= size;
        }
    }
}
