//! The timestamp index of a log file.
//!
//! A log file is exactly what the program wrote. Its times are in a second file beside it, such as `log.times` or `log.1.times`. The second
//! file begins with the inode of its log. Each entry after that has 12 bytes: 6 for a position in the log, and 6 for the time at which the
//! output from there on was written, in milliseconds since the Unix epoch. All numbers are in little-endian order.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use icefield_spec::Timestamp;

use super::rotation::rotated;

/// The sizes of the inode at the beginning, and of each entry, in bytes.
const HEADER_BYTES: u64 = 8;
const ENTRY_BYTES: u64 = 12;

/// Returns the path of the timestamp index of the log file at `path`.
pub(crate) fn times_path(path: &Path) -> PathBuf {
    path.with_added_extension("times")
}

/// Writes the timestamp index of a log file. Errors are ignored, because a log is readable without it.
#[derive(Debug)]
pub(crate) struct TimestampWriter {
    file: Option<File>,
    /// The size of the file in bytes.
    size: u64,
    last: Option<(u64, Timestamp)>,
}

impl TimestampWriter {
    /// Opens the index of `log`, the open file at `path`. Resets it if it belongs to another file or to earlier content.
    pub(crate) fn open(path: &Path, log: &File) -> Self {
        let none = Self { file: None, size: 0, last: None };
        Self::try_open(path, log).unwrap_or(none)
    }

    fn try_open(path: &Path, log: &File) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(times_path(path))?;
        let log = log.metadata()?;
        // A power cut may have left a part of an entry.
        let entries = file.metadata()?.len().saturating_sub(HEADER_BYTES) / ENTRY_BYTES;
        let size = HEADER_BYTES + entries * ENTRY_BYTES;
        let last = match entries {
            0 => None,
            _ => {
                let mut entry = [0; ENTRY_BYTES as usize];
                file.read_exact_at(&mut entry, size - ENTRY_BYTES)?;
                Some(parse(&entry))
            }
        };
        let is_former = last.is_some_and(|(position, _)| position > log.len());
        // A new file may have the inode of a deleted one.
        if log.len() == 0 || is_former || read_inode(&file).ok() != Some(log.ino()) {
            file.set_len(0)?;
            file.write_all_at(&log.ino().to_le_bytes(), 0)?;
            return Ok(Self { file: Some(file), size: HEADER_BYTES, last: None });
        }
        Ok(Self { file: Some(file), size, last })
    }

    /// Records that the output from `position` on is written at `now`.
    pub(crate) fn record(&mut self, position: u64, now: Timestamp) {
        let Some(file) = &self.file else { return };
        if self.last.is_some_and(|(_, last)| last == now) {
            return;
        }
        // Nothing was written at the last recorded time.
        if self.last.is_some_and(|(last, _)| last == position) {
            self.size -= ENTRY_BYTES;
        }
        let mut entry = [0; ENTRY_BYTES as usize];
        entry[..6].copy_from_slice(&position.to_le_bytes()[..6]);
        entry[6..].copy_from_slice(&now.millis().to_le_bytes()[..6]);
        if file.write_all_at(&entry, self.size).is_err() {
            self.file = None;
        }
        self.size += ENTRY_BYTES;
        self.last = Some((position, now));
    }

    /// Returns the size of the index in bytes.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }
}

/// Reads the timestamp index of a log file sequentially.
#[derive(Debug, Default)]
pub struct TimestampReader {
    file: Option<File>,
    /// The number of bytes that were read.
    read: u64,
    /// The read-ahead buffer of index entries.
    ahead: VecDeque<(u64, Timestamp)>,
    /// The last entry that was passed.
    current: Option<(u64, Timestamp)>,
}

impl TimestampReader {
    /// Opens the timestamp index of the log file with this inode. `path` is the newest file; the file may have been rotated since.
    pub fn find(path: &Path, inode: u64) -> Self {
        for number in 0.. {
            let path = rotated(path, number);
            match File::open(times_path(&path)) {
                Ok(file) if read_inode(&file).is_ok_and(|found| found == inode) => {
                    return Self { file: Some(file), read: HEADER_BYTES, ..Self::default() };
                }
                // In the middle of a rotation, the newest file does not exist.
                Err(_) if number > 0 && !path.exists() => break,
                _ => {}
            }
        }
        Self::default()
    }

    /// Reads the times of the output from `start` to `end`. These were written before the output.
    pub fn read(&mut self, start: u64, end: u64) {
        let mut buffer = [0; (ENTRY_BYTES * 256) as usize];
        while self.ahead.back().is_none_or(|(position, _)| *position < end) {
            self.at(start);
            let Some(file) = &self.file else { return };
            let length = file.read_at(&mut buffer, self.read).unwrap_or(0);
            let (entries, _) = buffer[..length].as_chunks::<{ ENTRY_BYTES as usize }>();
            if entries.is_empty() {
                return;
            }
            self.ahead.extend(entries.iter().map(parse));
            self.read += entries.len() as u64 * ENTRY_BYTES;
        }
    }

    /// Returns the timestamp of the output at `position`. Positions must increase monotonically.
    pub fn at(&mut self, position: u64) -> Option<Timestamp> {
        self.entry_at(position).map(|(_, time)| time)
    }

    /// Returns the time at which the output at `position` was written, and the beginning of all output of that time.
    pub fn entry_at(&mut self, position: u64) -> Option<(u64, Timestamp)> {
        while let Some(entry) = self.ahead.pop_front_if(|(start, _)| *start <= position) {
            self.current = Some(entry);
        }
        self.current
    }

    /// Returns the time of the first output.
    pub fn first(&self) -> Option<Timestamp> {
        let mut entry = [0; ENTRY_BYTES as usize];
        self.file.as_ref()?.read_exact_at(&mut entry, HEADER_BYTES).ok()?;
        Some(parse(&entry).1)
    }

    /// Returns the position of the first output that was written at `time` or later; `None` if there is none.
    pub fn position_since(&self, time: Timestamp) -> Option<u64> {
        let file = self.file.as_ref()?;
        let mut buffer = [0; (ENTRY_BYTES * 256) as usize];
        let mut read = HEADER_BYTES;
        loop {
            let length = file.read_at(&mut buffer, read).ok()?;
            let (entries, _) = buffer[..length].as_chunks::<{ ENTRY_BYTES as usize }>();
            if let Some((position, _)) = entries.iter().map(parse).find(|(_, written)| *written >= time) {
                return Some(position);
            }
            if entries.is_empty() {
                return None;
            }
            read += entries.len() as u64 * ENTRY_BYTES;
        }
    }

    /// Returns the latest time that was read.
    pub fn latest(&self) -> Option<Timestamp> {
        self.ahead.back().or(self.current.as_ref()).map(|(_, time)| *time)
    }
}

fn read_inode(file: &File) -> io::Result<u64> {
    let mut inode = [0; HEADER_BYTES as usize];
    file.read_exact_at(&mut inode, 0)?;
    Ok(u64::from_le_bytes(inode))
}

fn parse(entry: &[u8; ENTRY_BYTES as usize]) -> (u64, Timestamp) {
    let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
    (number(&entry[..6]), Timestamp::from_millis(number(&entry[6..])))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(1_798_113_600_000 + millis)
    }

    struct Written {
        directory: tempfile::TempDir,
        log: File,
    }

    impl Written {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let log = OpenOptions::new().create(true).append(true).open(directory.path().join("log")).unwrap();
            Self { directory, log }
        }

        fn path(&self) -> PathBuf {
            self.directory.path().join("log")
        }

        fn times(&self, positions: &[u64]) -> Vec<Option<Timestamp>> {
            let mut times = TimestampReader::find(&self.path(), self.log.metadata().unwrap().ino());
            times.read(0, u64::MAX);
            positions.iter().map(|position| times.at(*position)).collect()
        }
    }

    #[test]
    fn each_position_has_the_time_of_its_output() {
        let mut written = Written::new();
        written.log.write_all(&[b'x'; 40]).unwrap();
        let mut times = TimestampWriter::open(&written.path(), &written.log);
        for (position, time) in [(0, 0), (10, 5), (20, 5), (30, 900), (30, 1000)] {
            times.record(position, at(time));
        }
        let expected = [at(0), at(0), at(5), at(5), at(1000), at(1000)].map(Some);
        assert_eq!(written.times(&[0, 9, 10, 29, 30, 1 << 40]), expected);
        // The next run continues, also after a part of an entry.
        File::options().append(true).open(times_path(&written.path())).unwrap().write_all(b"part").unwrap();
        TimestampWriter::open(&written.path(), &written.log).record(40, at(2000));
        assert_eq!(written.times(&[39, 40]), [at(1000), at(2000)].map(Some));
    }

    #[test]
    fn times_of_another_file_are_not_used() {
        let mut written = Written::new();
        TimestampWriter::open(&written.path(), &written.log).record(0, at(0));
        // The log is rotated without its times.
        std::fs::rename(written.path(), rotated(&written.path(), 1)).unwrap();
        let new = File::create(written.path()).unwrap();
        let old = std::mem::replace(&mut written.log, new);
        assert_eq!(written.times(&[0]), [None]);
        TimestampWriter::open(&written.path(), &written.log).record(0, at(7));
        assert_eq!(written.times(&[0]), [Some(at(7))]);
        drop(old);
    }
}
