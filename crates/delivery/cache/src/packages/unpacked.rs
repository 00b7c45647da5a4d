use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use icefield_fs::remove_tree;

use super::unpack::unpack;

/// The name suffix of packages that are pending deletion.
const TRASH_SUFFIX: &str = ".old";

/// A directory with unpacked packages, each in a read-only directory with the package's name. Only one process may change it.
#[derive(Debug, Clone)]
pub struct UnpackedPackages {
    directory: PathBuf,
}

impl UnpackedPackages {
    /// Uses `directory`, which is created with the first package.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into() }
    }

    /// Returns the directory with all packages.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the directory of a package, which may not exist.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the names of all packages.
    pub fn names(&self) -> Vec<String> {
        self.entries().into_iter().filter(|name| !name.starts_with('.')).collect()
    }

    /// Unpacks a NAR as the package `name`. This is atomic, even across a crash.
    ///
    /// # Errors
    /// The NAR is not valid, or a file cannot be written.
    pub fn add(&self, name: &str, nar: impl Read) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let temp_file = self.temp_file(name);
        delete(&temp_file)?;
        let unpacked = unpack(nar, &temp_file).and_then(|()| {
            // One `syncfs` is much faster than an `fsync` per file. Only nodes need this to be durable.
            #[cfg(target_os = "linux")]
            rustix::fs::syncfs(File::open(&temp_file)?)?;
            fs::rename(&temp_file, self.path(name))
        });
        if unpacked.is_err() {
            // The first error matters. What is left is deleted at the next start.
            let _ = delete(&temp_file);
        }
        unpacked?;
        File::open(&self.directory)?.sync_all()
    }

    /// Moves a package to the trash, which is a quick rename. [`Self::empty_trash`] does the slow deletion.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn move_to_trash(&self, name: &str) -> io::Result<()> {
        let mut number = 0;
        // The same package may be added and trashed again before the trash is emptied.
        while self.trash_path(name, number).try_exists()? {
            number += 1;
        }
        fs::rename(self.path(name), self.trash_path(name, number))
    }

    /// Deletes the trashed packages.
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn empty_trash(&self) -> io::Result<()> {
        self.delete_all(|name| name.ends_with(TRASH_SUFFIX))
    }

    /// Cleans up packages that were being added or deleted during a crash. Must not run concurrently with [`Self::add`].
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn delete_unfinished(&self) -> io::Result<()> {
        self.delete_all(|name| name.starts_with('.'))
    }

    fn delete_all(&self, is_old: impl Fn(&str) -> bool) -> io::Result<()> {
        self.entries().iter().filter(|name| is_old(name)).try_for_each(|name| delete(&self.path(name)))
    }

    /// Returns the temporary path of a package that is being added.
    fn temp_file(&self, name: &str) -> PathBuf {
        self.directory.join(format!(".{name}"))
    }

    fn trash_path(&self, name: &str, number: u32) -> PathBuf {
        self.directory.join(format!(".{name}-{number}{TRASH_SUFFIX}"))
    }

    fn entries(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }
}

/// Deletes a read-only directory tree. Tolerates a missing directory and concurrent deletion.
fn delete(directory: &Path) -> io::Result<()> {
    match remove_tree(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}
