use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::loader::{LoadError, Loader};

/// A loader for the regular text files in a directory. It follows symlinks that stay within the directory.
#[derive(Debug, Clone)]
pub struct DirectoryLoader {
    directory: PathBuf,
    limit: u64,
}

impl DirectoryLoader {
    /// Creates a loader for the files in `directory` that have at most `limit` bytes.
    pub fn new(directory: impl Into<PathBuf>, limit: u64) -> Self {
        Self { directory: directory.into(), limit }
    }

    fn open(&self, path: &Path) -> Result<File, LoadError> {
        let directory = self.directory.canonicalize().map_err(unreadable)?;
        let path = directory.join(path).canonicalize().map_err(unreadable)?;
        if !path.starts_with(&directory) {
            return Err(LoadError::Outside);
        }
        // Without `NONBLOCK`, opening a pipe that nobody writes to would block forever.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
        let file = rustix::fs::open(&path, flags, Mode::empty()).map_err(|error| unreadable(error.into()))?;
        Ok(File::from(file))
    }
}

impl Loader for DirectoryLoader {
    fn read(&self, path: &str) -> Result<String, LoadError> {
        let file = self.open(Path::new(path))?;
        let metadata = file.metadata().map_err(unreadable)?;
        if metadata.is_dir() {
            return Err(LoadError::Directory);
        }
        if !metadata.is_file() {
            return Err(LoadError::Special);
        }
        let too_large = LoadError::TooLarge { limit: self.limit };
        if metadata.len() > self.limit {
            return Err(too_large);
        }
        let mut bytes = Vec::new();
        // The file may have grown since its size was checked.
        file.take(self.limit + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if bytes.len() as u64 > self.limit {
            return Err(too_large);
        }
        let text = String::from_utf8(bytes);
        text.map_err(|error| LoadError::NotText { at: error.utf8_error().valid_up_to() })
    }
}

fn unreadable(error: std::io::Error) -> LoadError {
    match error.kind() {
        // Opening a socket, or a device that does not exist, fails before the type of the file can be checked.
        _ if error.raw_os_error() == Some(rustix::io::Errno::NXIO.raw_os_error()) => LoadError::Special,
        ErrorKind::NotFound | ErrorKind::NotADirectory => LoadError::Missing,
        ErrorKind::IsADirectory => LoadError::Directory,
        ErrorKind::PermissionDenied => LoadError::Unreadable("permission denied".into()),
        _ => LoadError::Unreadable(error.to_string()),
    }
}
