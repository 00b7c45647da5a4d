use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::remove_tree;
use rustix::fs::{FallocateFlags, fallocate};

use super::{LISTING, MirrorRecord, ROOT_NAME};
use crate::exact::{ExactUnpackError, unpack_with_contents};

/// The receiving end of an incremental copy. Whatever the records say, it writes only to its staging directory.
#[derive(Debug)]
pub struct MirrorReceiver {
    staging: PathBuf,
    /// The directory of the numbered files.
    contents: PathBuf,
    /// The file of the last record, with its number.
    current: Option<(u64, File)>,
}

impl MirrorReceiver {
    /// Prepares a copy in the directory `staging`, which must be empty and open to nobody else.
    ///
    /// # Errors
    /// `staging` cannot be written.
    pub fn new(staging: &Path) -> io::Result<Self> {
        let contents = staging.join("contents");
        fs::create_dir(&contents)?;
        Ok(Self { staging: staging.to_owned(), contents, current: None })
    }

    /// Applies a record.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn apply(&mut self, record: MirrorRecord<'_>) -> io::Result<()> {
        match record {
            MirrorRecord::Resize { file, size } => self.open(file)?.set_len(size),
            MirrorRecord::Write { file, offset, data } => self.open(file)?.write_all_at(data, offset),
            MirrorRecord::PunchHole { file, offset, length } => {
                Ok(fallocate(self.open(file)?, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)?)
            }
            MirrorRecord::Remove { file } => {
                self.current = None;
                remove_tree(&self.path(file))
            }
            MirrorRecord::Progress { .. } | MirrorRecord::CaughtUp => Ok(()),
        }
    }

    /// Builds the copy as `data` in the staging directory, and leaves nothing else there. It preserves what [`crate::unpack_exactly`]
    /// does, and is not synced to disk.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidData`] if the last pass was not a complete final pass. Otherwise, a file cannot be written.
    pub fn finish(self) -> io::Result<()> {
        let listing = BufReader::new(File::open(self.path(LISTING))?);
        let unpacked =
            unpack_with_contents(listing, &self.staging, Some(&[ROOT_NAME.to_owned()]), Some(&self.contents));
        let unpacked = unpacked.map_err(|error| match &error {
            ExactUnpackError::Write { source, .. } => io::Error::new(source.kind(), error),
            _ => io::Error::new(ErrorKind::InvalidData, error),
        })?;
        if !unpacked.has_checksum || !self.staging.join(ROOT_NAME).exists() {
            return Err(io::Error::new(ErrorKind::InvalidData, "the copy has no complete final pass"));
        }
        remove_tree(&self.contents)
    }

    fn open(&mut self, number: u64) -> io::Result<&File> {
        let file = match self.current.take() {
            Some((current, file)) if current == number => file,
            _ => OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(self.path(number))?,
        };
        Ok(&self.current.insert((number, file)).1)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.contents.join(number.to_string())
    }
}
