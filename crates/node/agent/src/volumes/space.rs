use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use icefield_fs::DiskSpace;
use icefield_fs::RESERVED_BYTES;
use icefield_spec::Bytes;

/// The number of inodes that a copy must leave free, or a tenth of those of a small disk.
const RESERVED_INODES: u64 = 32 << 10;

/// The number of bytes between two checks of the free space. An archive has up to 2,048 files in them.
const CHECK_EVERY_BYTES: u64 = 1 << 20;

/// Returns the free space for volumes in `directory`, without the reserve. Creates the directory if it does not exist.
pub(crate) fn available_space(directory: &Path) -> io::Result<u64> {
    fs::create_dir_all(directory)?;
    Ok(DiskSpace::of(directory)?.spare())
}

/// A reader that fails when the disk of `directory` runs low on space. An archive may be larger than its sender claims.
pub(crate) struct SpaceLimitedReader<R> {
    from: R,
    directory: PathBuf,
    unchecked: u64,
}

impl<R> SpaceLimitedReader<R> {
    pub(crate) fn new(from: R, directory: &Path) -> Self {
        Self { from, directory: directory.to_owned(), unchecked: CHECK_EVERY_BYTES }
    }
}

impl<R: Read> Read for SpaceLimitedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_EVERY_BYTES {
            self.unchecked = 0;
            if available_space(&self.directory)? < CHECK_EVERY_BYTES {
                let message = format!("not enough disk space: {} must stay free", Bytes::new(RESERVED_BYTES));
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
            let disk = DiskSpace::of(&self.directory)?;
            if disk.free_inodes < RESERVED_INODES.min(disk.inodes / 10) {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "not enough free inodes on the disk"));
            }
        }
        let read = self.from.read(buffer)?;
        self.unchecked += read as u64;
        Ok(read)
    }
}
