use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use icefield_spec::Timestamp;
use serde::{Deserialize, Serialize};

use super::times::{TimestampWriter, times_path};
use crate::time::unix_time;

/// The log rotation limits of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// The size in bytes at which a new file begins. A line is only split between two files if it is longer than 64 KiB beyond this
    /// size.
    pub file_bytes: u64,
    /// The maximum number of files, including the one being written; at least 1.
    pub files: u32,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { file_bytes: 8 << 20, files: 4 }
    }
}

/// A log file that rotates itself: when it is full, `log` becomes `log.1`, `log.1` becomes `log.2`, and the oldest file is deleted.
/// The times of its lines are rotated with it.
#[derive(Debug)]
pub struct RotatingLog {
    path: PathBuf,
    limits: LogLimits,
    file: Option<File>,
    times: Option<TimestampWriter>,
    size: u64,
    /// True if the last byte was a newline.
    line_start: bool,
}

impl RotatingLog {
    /// The number of bytes by which a line may exceed a full file.
    const MAX_OVERRUN: u64 = 64 << 10;
    /// The size in bytes that a timestamp index may always reach. Beyond that, it may be as large as its log file.
    const MIN_INDEX_LIMIT: u64 = 64 << 10;

    /// Creates a log that appends to `path`.
    pub const fn new(path: PathBuf, limits: LogLimits) -> Self {
        Self { path, limits, file: None, times: None, size: 0, line_start: true }
    }

    /// Appends `bytes`. If the disk is full they are lost, because the replica must not block.
    pub fn write(&mut self, bytes: &[u8]) {
        self.write_at(unix_time(), bytes);
    }

    /// Appends output with the timestamp `now`, and rotates the files as they fill up.
    pub fn write_at(&mut self, now: Timestamp, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let Ok(remaining) = self.remaining() else { return };
            let times = self.times.as_ref().map_or(0, TimestampWriter::size);
            if self.line_start && times > self.limits.file_bytes.max(Self::MIN_INDEX_LIMIT) {
                self.rotate();
                continue;
            }
            let take = self.take(bytes, remaining);
            if take == 0 {
                self.rotate();
                continue;
            }
            let (piece, later) = bytes.split_at(take);
            // Readers expect the time before the output.
            if let Some(times) = &mut self.times {
                times.record(self.size, now);
            }
            match self.file.as_mut().map(|file| file.write_all(piece)) {
                Some(Ok(())) => {
                    self.size += take as u64;
                    self.line_start = piece.ends_with(b"\n");
                }
                _ => self.file = None,
            }
            bytes = later;
        }
    }

    /// Returns the number of bytes that still fit into the file, including the overrun for a line.
    fn remaining(&mut self) -> io::Result<u64> {
        if self.file.is_none() {
            let file = OpenOptions::new().create(true).append(true).open(&self.path)?;
            self.size = file.metadata()?.len();
            self.times = Some(TimestampWriter::open(&self.path, &file));
            self.file = Some(file);
        }
        Ok((self.limits.file_bytes.max(1) + Self::MAX_OVERRUN).saturating_sub(self.size))
    }

    /// Returns how many of `bytes` belong into the current file; none if that is full.
    fn take(&self, bytes: &[u8], remaining: u64) -> usize {
        let soft = usize::try_from(remaining.saturating_sub(Self::MAX_OVERRUN)).unwrap_or(usize::MAX);
        if bytes.len() <= soft {
            return bytes.len();
        }
        if let Some(end) = bytes[..soft].iter().rposition(|byte| *byte == b'\n') {
            return end + 1;
        }
        if self.line_start && self.size > 0 {
            return 0;
        }
        let hard = bytes.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
        bytes[..hard].iter().position(|byte| *byte == b'\n').map_or(hard, |end| end + 1)
    }

    fn rotate(&mut self) {
        self.file = None;
        self.times = None;
        self.line_start = true;
        let last = self.limits.files.max(1) - 1;
        let mut moved = last > 0;
        for number in (1..=last).rev() {
            moved &= move_file(&self.path, number - 1).is_ok() || number > 1;
        }
        if !moved {
            // Losing old output is better than growing without limit.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Rotates one log file and its timestamp index. Readers match an index to its file by inode.
fn move_file(path: &Path, number: u32) -> io::Result<()> {
    let from = rotated(path, number);
    let to = rotated(path, number + 1);
    let moved = std::fs::rename(&from, &to);
    // The timestamp index may be missing, for example after a full disk.
    let _ = std::fs::rename(times_path(&from), times_path(&to));
    moved
}

/// Returns the path of the file after `number` rotations; 0 is the one being written.
pub fn rotated(path: &Path, number: u32) -> PathBuf {
    if number == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(directory: &Path) -> Vec<String> {
        let path = directory.join("log");
        (0..10).map_while(|number| std::fs::read_to_string(rotated(&path, number)).ok()).collect()
    }

    fn log(directory: &Path, file_bytes: u64, files: u32) -> RotatingLog {
        RotatingLog::new(directory.join("log"), LogLimits { file_bytes, files })
    }

    #[test]
    fn lines_stay_whole_and_the_oldest_file_goes() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = log(directory.path(), 10, 3);
        log.write(b"one\ntwo\nthree\n");
        log.write(b"four\nfive\nsix\nseven\n");
        assert_eq!(files(directory.path()), ["six\nseven\n", "four\nfive\n", "three\n"].map(str::to_owned));
    }

    #[test]
    fn a_line_written_in_parts_is_not_torn() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = log(directory.path(), 10, 3);
        for part in ["abcdefgh", "ijkl", "mn\nnext\n"] {
            log.write(part.as_bytes());
        }
        assert_eq!(files(directory.path()), ["next\n", "abcdefghijklmn\n"].map(str::to_owned));
    }

    #[test]
    fn an_endless_line_is_bounded_all_the_same() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = log(directory.path(), 1000, 2);
        for _ in 0..100 {
            log.write(&[b'x'; 8192]);
        }
        let sizes: Vec<usize> = files(directory.path()).iter().map(String::len).collect();
        assert!(
            sizes.len() == 2 && sizes.iter().all(|size| *size as u64 <= 1000 + RotatingLog::MAX_OVERRUN),
            "{sizes:?}"
        );
    }

    #[test]
    fn the_next_run_appends_to_the_same_log() {
        let directory = tempfile::tempdir().unwrap();
        log(directory.path(), 10, 2).write(b"first\n");
        log(directory.path(), 10, 2).write(b"second\n");
        assert_eq!(files(directory.path()), ["second\n", "first\n"].map(str::to_owned));
    }

    proptest::proptest! {
        /// Checks that the kept output is the end of what was written, in whole lines and within the limits.
        #[test]
        fn the_retained_log_is_a_suffix_of_the_output(pieces in proptest::collection::vec("[a-c\n]{0,12}", 0..40)) {
            let directory = tempfile::tempdir().unwrap();
            let mut log = log(directory.path(), 16, 3);
            pieces.iter().for_each(|piece| log.write(piece.as_bytes()));
            let written = pieces.concat();
            let kept = files(directory.path());
            let longest = written.split_inclusive('\n').map(str::len).max().unwrap_or(0);
            let joined: String = kept.iter().rev().map(String::as_str).collect();
            assert!(written.ends_with(&joined), "{joined:?} of {written:?}");
            assert!(joined.len() == written.len() || kept.len() == 3, "lost though there was room");
            for (number, file) in kept.iter().enumerate() {
                assert!(file.len() <= 16 + longest, "{file:?}");
                assert!(number == 0 || file.ends_with('\n'), "torn: {file:?}");
            }
        }
    }

    #[test]
    fn one_file_is_enough() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = log(directory.path(), 10, 1);
        log.write(b"one\ntwo\nthree\nfour\n");
        assert_eq!(files(directory.path()), ["four\n".to_owned()]);
    }
}
