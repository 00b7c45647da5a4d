use std::sync::Arc;

use parking_lot::Mutex;

use super::contents::Contents;
use super::error::LogError;
use super::frame::{self, Frame};
use super::{mark, name, record};
use crate::disk::{Disk, DiskFile};

/// The end of the log, where the next write goes.
#[derive(Debug)]
pub(super) struct Tail {
    /// The sequence number of the next write.
    pub(super) next: u64,
    /// The file that is written to; `None` while a new log has no file yet.
    pub(super) file: Option<LastFile>,
}

/// The active log file.
#[derive(Debug)]
pub(super) struct LastFile {
    pub(super) number: u64,
    pub(super) file: Arc<dyn DiskFile>,
    /// The offset at which the next frame begins.
    pub(super) at: u64,
    /// The file's maximum length in bytes.
    pub(super) length: u64,
}

impl Tail {
    /// Writes these records as one frame. When this returns, they are on the disk and `contents` includes them.
    pub(super) fn write(
        &mut self,
        records: &[u8],
        disk: &dyn Disk,
        contents: &Mutex<Contents>,
    ) -> Result<(), LogError> {
        let size = Frame::size(records) as u64;
        if self.file.as_ref().is_none_or(|last| last.at + size > last.length) {
            self.begin(size, disk, contents)?;
        }
        let Some(last) = &mut self.file else { return Ok(()) };
        let frame = Frame::encode(self.next, records)?;
        last.file.write_at(last.at, &frame)?;
        last.file.sync()?;
        let damaged = |reason| LogError::Damaged { file: name(last.number), reason };
        let place = usize::try_from(last.at).map_err(|_| LogError::TooLarge)? + frame::HEADER_SIZE;
        let mut contents = contents.lock();
        record::read(records, place, |record| contents.take(record, last.number)).map_err(damaged)?;
        self.next += 1;
        last.at += size;
        Ok(())
    }

    /// Rotates to a new file that repeats the persistent state and has space for `size` more bytes. On failure, the current file stays
    /// active.
    pub(super) fn begin(&mut self, size: u64, disk: &dyn Disk, contents: &Mutex<Contents>) -> Result<(), LogError> {
        let mut contents = contents.lock();
        let mut records = Vec::new();
        contents.persistent_state().iter().try_for_each(|fact| record::change(&mut records, fact))?;
        let first = Frame::encode(self.next, &records)?;
        let at = first.len() as u64;
        let length = disk.log_file().max(at + size);
        let number = self.file.as_ref().map_or(1, |last| last.number + 1);
        let begun = disk.create(&name(number), length).and_then(|file| {
            file.write_at(0, &first)?;
            file.sync()?;
            Ok(file)
        });
        let file = begun.inspect_err(|_| drop(disk.remove(&name(number))))?;
        mark::set(disk, self.next)?;
        contents.files.insert(number, Arc::clone(&file));
        self.file = Some(LastFile { number, file, at, length });
        self.next += 1;
        Ok(())
    }
}
