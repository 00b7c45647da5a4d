use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::remove_tree;
use rustix::fs::{FallocateFlags, fallocate};

use super::{BLOCK_BYTES, LISTING, MirrorRecord, ROOT_NAME, Sink, hash_block, next_data_block};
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
    /// Prepares a copy in the directory `staging`, which must be open to nobody else. It continues one that is there.
    ///
    /// # Errors
    /// `staging` cannot be written.
    pub fn new(staging: &Path) -> io::Result<Self> {
        let contents = staging.join("contents");
        fs::create_dir_all(&contents)?;
        Ok(Self { staging: staging.to_owned(), contents, current: None })
    }

    /// Reads all that it has, and describes it for [`super::MirrorSender::inherit`].
    ///
    /// # Errors
    /// A file cannot be read, or `sink` fails.
    pub fn inventory(&self, sink: &mut Sink<'_>) -> io::Result<()> {
        let mut buffer = vec![0; BLOCK_BYTES as usize];
        for entry in fs::read_dir(&self.contents)? {
            let number = entry?.file_name().to_str().and_then(|name| name.parse().ok());
            let Some(file) = number.filter(|number| *number != LISTING) else { continue };
            let content = File::open(self.path(file))?;
            let size = content.metadata()?.len();
            sink(MirrorRecord::Resize { file, size })?;
            let mut position = 0;
            while let Some(offset) = next_data_block(&content, position)?.filter(|offset| *offset < size) {
                let block = &mut buffer[..(size - offset).min(BLOCK_BYTES) as usize];
                content.read_exact_at(block, offset)?;
                sink(MirrorRecord::Has { file, offset, hash: hash_block(block) })?;
                position = offset + BLOCK_BYTES;
            }
        }
        Ok(())
    }

    /// Applies a record. Applying a sequence again, also after a part of it, has the same result.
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
            MirrorRecord::Progress { .. } | MirrorRecord::CaughtUp | MirrorRecord::Has { .. } => Ok(()),
        }
    }

    /// Builds the copy as `data` in the staging directory, and leaves nothing else there. It preserves what [`crate::unpack_exactly`]
    /// does, and is not synced to disk.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidData`] if the last pass was not a complete final pass. Otherwise, a file cannot be written.
    pub fn finish(self) -> io::Result<()> {
        self.build()?;
        self.discard_contents()
    }

    /// Deletes all but the copy that [`Self::build`] has built.
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn discard_contents(self) -> io::Result<()> {
        remove_tree(&self.contents)
    }

    /// Builds the copy like [`Self::finish`], but from hard links, so that it can be repeated. Further records change its files.
    ///
    /// # Errors
    /// Those of [`Self::finish`].
    pub fn build(&self) -> io::Result<()> {
        remove_tree(&self.staging.join(ROOT_NAME))?;
        let listing = BufReader::new(zstd::Decoder::new(File::open(self.path(LISTING))?)?);
        let unpacked =
            unpack_with_contents(listing, &self.staging, Some(&[ROOT_NAME.to_owned()]), Some(&self.contents));
        let unpacked = unpacked.map_err(|error| match &error {
            ExactUnpackError::Write { source, .. } => io::Error::new(source.kind(), error),
            _ => io::Error::new(ErrorKind::InvalidData, error),
        })?;
        if !unpacked.has_checksum || !self.staging.join(ROOT_NAME).exists() {
            return Err(io::Error::new(ErrorKind::InvalidData, "the copy has no complete final pass"));
        }
        Ok(())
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
