use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::contents::Contents;
use super::error::{Corruption, LogError};
use super::frame::Frame;
use super::tail::{LastFile, Tail};
use super::{LogFiles, mark, name, numbers, record};
use crate::directory_error::DirectoryError;
use crate::disk::Disk;

impl LogFiles {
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
