use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// A file that is being written under a temporary name. If it does not get its final name, it is removed when this
/// value is dropped, or at the next start after a crash.
#[derive(Debug)]
pub(crate) struct TempFile {
    path: PathBuf,
    file: File,
    placed: bool,
}

/// The ending of the names of drafts.
pub(super) const SUFFIX: &str = ".part";

impl TempFile {
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        Ok(Self { path, file, placed: false })
    }

    /// Returns the file, for reading what has been written.
    pub(crate) fn reader(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Writes the file to the disk and gives it its final name. Even after a crash, that name stands for the whole file
    /// or does not exist.
    pub(crate) fn place(mut self, path: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, path)?;
        self.placed = true;
        Ok(())
    }
}

impl Write for TempFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.placed
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::debug!(%error, path = %self.path.display(), "cannot remove temporary file; it will be cleaned up at the next start");
        }
    }
}
