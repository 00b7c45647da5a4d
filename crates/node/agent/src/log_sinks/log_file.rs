use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_fs::untrusted::nonblocking;
use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_runtime::log::{TimestampReader, rotated};
use icefield_spec::Timestamp;

use crate::replica::archived_logs;

/// A file of a replica's log.
#[derive(Debug)]
pub(super) struct LogFile {
    file: File,
    times: TimestampReader,
    pub(super) inode: u64,
    pub(super) size: u64,
    /// The time of the first output, which identifies the content: no file is filled within a millisecond. The name changes with
    /// rotations, and a new file may get the inode of a deleted one.
    pub(super) first_timestamp: Timestamp,
    changed: SystemTime,
}

/// Opens the files of a replica's log, the oldest first. Logs of earlier runs that the node still keeps are part of it.
pub(super) fn open_log(dirs: &DataDir, id: &ReplicaId) -> io::Result<Vec<LogFile>> {
    // The live log is moved to the archive when its replica is removed. Opening it first ensures that no file is missed.
    let mut present = open_files(&dirs.replica(id).log())?;
    let ended = archived_logs::replica_log_paths(dirs, id, Timestamp::EPOCH);
    let mut files = Vec::new();
    for log in &ended {
        files.extend(open_files(log)?);
    }
    present.retain(|file| files.iter().all(|ended| ended.inode != file.inode));
    files.append(&mut present);
    Ok(files)
}

/// Opens a log's current and rotated files.
fn open_files(log: &Path) -> io::Result<Vec<LogFile>> {
    let mut files: Vec<LogFile> = Vec::new();
    for number in 0.. {
        match LogFile::open(log, number) {
            // The files were rotated during this loop: this is the same one under its next name.
            Ok(file) if files.iter().any(|known| known.inode == file.inode) => {}
            Ok(file) => files.push(file),
            // A file that is left out would count as deleted, and its lines would be skipped.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // In the middle of a rotation, the newest file does not exist.
            Err(_) if number == 0 => {}
            Err(_) => break,
        }
    }
    files.retain(|file| file.size > 0);
    files.reverse();
    Ok(files)
}

impl LogFile {
    fn open(log: &Path, number: u32) -> io::Result<Self> {
        let file = nonblocking().read(true).open(rotated(log, number))?;
        let data = file.metadata()?;
        let times = TimestampReader::find(log, data.ino());
        let created = || data.created().or_else(|_| data.modified()).ok()?.duration_since(UNIX_EPOCH).ok();
        // The timestamp index may be missing, for example after a full disk.
        let first_timestamp = times.first().or_else(|| Some(Timestamp::EPOCH + created()?.into())).unwrap_or_default();
        Ok(Self { file, times, inode: data.ino(), size: data.len(), first_timestamp, changed: data.modified()? })
    }

    /// Returns the position of the first output that was written at `time` or later.
    pub(super) fn position_since(&self, time: Timestamp) -> u64 {
        self.times.position_since(time).unwrap_or(self.size)
    }

    /// Reads output from `position` on. Returns its length, which is 0 if the file has other content by now.
    pub(super) fn read(&mut self, position: u64, buffer: &mut [u8]) -> usize {
        let length = self.file.read_at(buffer, position).unwrap_or(0);
        // The log was truncated, for example by an operator.
        if self.times.first().is_some_and(|first| first != self.first_timestamp) {
            return 0;
        }
        self.times.read(position, position + length as u64);
        length
    }

    /// Returns the time of the output at `position`, in nanoseconds since the Unix epoch. Positions must rise from call to call.
    pub(super) fn timestamp_nanos_at(&mut self, position: u64) -> u64 {
        const MILLISECOND: u64 = 1_000_000;
        match self.times.entry_at(position) {
            Some((start, time)) => time.millis().saturating_mul(MILLISECOND).saturating_add(position - start),
            None => {
                let changed = self.changed.duration_since(UNIX_EPOCH).unwrap_or_default();
                u64::try_from(changed.as_nanos()).unwrap_or(u64::MAX)
            }
        }
    }

    /// True if nothing was written for this time.
    pub(super) fn is_idle_for(&self, time: Duration) -> bool {
        self.changed.elapsed().is_ok_and(|elapsed| elapsed >= time)
    }
}
