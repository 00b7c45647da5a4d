//! A restic repository on this node's disk. Everything here blocks.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

use crate::volumes::available_space;

const DIRECTORIES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];

/// The space that pack files must leave for the others, in bytes. Restic writes locks and indexes even to delete snapshots.
const METADATA_RESERVE: u64 = 64 << 20;

/// The maximum number of files in a listing. With restic's pack size, they hold 16 TiB.
const MAX_LISTED_FILES: usize = 1 << 20;

/// The number of bytes between two checks of the free space.
const CHUNK_SIZE: u64 = 1 << 20;

/// A valid path of the REST protocol, relative to a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RestPath {
    Root,
    Config,
    Directory(&'static str),
    /// A file in a directory, named by its SHA-256 hash.
    File(&'static str, String),
}

impl RestPath {
    pub(super) fn parse(path: &str) -> Option<Self> {
        let (directory, name) = match path {
            "" => return Some(Self::Root),
            "config" => return Some(Self::Config),
            path => path.split_once('/')?,
        };
        let directory = DIRECTORIES.into_iter().find(|known| *known == directory)?;
        if name.is_empty() {
            return Some(Self::Directory(directory));
        }
        let is_hash = name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        is_hash.then(|| Self::File(directory, name.to_owned()))
    }
}

/// An entry of a listing.
#[derive(Debug, Serialize)]
pub(super) struct ListedFile {
    name: String,
    size: u64,
}

/// The directory of a repository, which need not exist.
#[derive(Debug)]
pub(super) struct StoredRepository {
    pub(super) root: PathBuf,
    /// The directory for incomplete files, on the same file system.
    pub(super) uploads: PathBuf,
}

impl StoredRepository {
    pub(super) fn path_of(&self, path: &RestPath) -> PathBuf {
        match path {
            RestPath::Root => self.root.clone(),
            RestPath::Config => self.root.join("config"),
            RestPath::Directory(directory) => self.root.join(directory),
            RestPath::File("data", name) => self.root.join("data").join(&name[..2]).join(name),
            RestPath::File(directory, name) => self.root.join(directory).join(name),
        }
    }

    /// Creates the directories that are missing.
    pub(super) fn create(&self) -> io::Result<()> {
        DIRECTORIES.iter().try_for_each(|directory| create_directory(&self.root.join(directory)))?;
        self.root.ancestors().take(3).try_for_each(sync_directory)
    }

    pub(super) fn list(&self, directory: &str) -> io::Result<Vec<ListedFile>> {
        let mut files = Vec::new();
        let mut directories = vec![self.root.join(directory)];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                match entry.metadata() {
                    Ok(metadata) if metadata.is_dir() => directories.push(entry.path()),
                    Ok(_) if files.len() >= MAX_LISTED_FILES => return Err(io::Error::other("too many files")),
                    Ok(metadata) => {
                        files.push(ListedFile {
                            name: entry.file_name().to_string_lossy().into(),
                            size: metadata.len(),
                        });
                    }
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(files)
    }

    /// Stores a file of `length` bytes atomically and durably.
    ///
    /// # Errors
    /// Among others, [`ErrorKind::StorageFull`] before the node's replicas run out of space.
    pub(super) fn store(&self, path: &RestPath, content: &mut impl Read, length: u64) -> io::Result<()> {
        static UPLOADS: AtomicU64 = AtomicU64::new(0);
        // An upload must not create a repository that was deleted.
        fs::metadata(&self.root)?;
        let target = self.path_of(path);
        if *path == RestPath::Config && target.try_exists()? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        create_directory(&self.uploads)?;
        let upload = self.uploads.join(UPLOADS.fetch_add(1, Ordering::Relaxed).to_string());
        let reserve = if matches!(path, RestPath::File("data", _)) { METADATA_RESERVE } else { 0 };
        let stored = self.receive(content, &upload, reserve).and_then(|()| {
            if fs::metadata(&upload)?.len() != length {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            create_directory(target.parent().unwrap_or(&self.root))?;
            fs::rename(&upload, &target)?;
            target.ancestors().skip(1).take(2).try_for_each(sync_directory)
        });
        if stored.is_err() {
            // Otherwise the next agent deletes it.
            let _ = fs::remove_file(upload);
        }
        stored
    }

    fn receive(&self, content: &mut impl Read, upload: &Path, reserve: u64) -> io::Result<()> {
        let mut file = BufWriter::with_capacity(256 << 10, File::create(upload)?);
        while available_space(&self.uploads)? > reserve {
            if io::copy(&mut content.take(CHUNK_SIZE), &mut file)? == 0 {
                return file.into_inner()?.sync_all();
            }
        }
        Err(ErrorKind::StorageFull.into())
    }

    /// Deletes a file durably: restic deletes an index before the pack files that it refers to.
    pub(super) fn delete(&self, path: &RestPath) -> io::Result<()> {
        let file = self.path_of(path);
        match fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_directory(file.parent().unwrap_or(&self.root))),
        }
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leaves_its_repository() {
        let hash = "ab".repeat(32);
        assert_eq!(RestPath::parse(&format!("data/{hash}")), Some(RestPath::File("data", hash.clone())));
        let disguised = format!("data/../{}", &hash[3..]);
        for path in ["..", "../", "/config", "data/..", "data/%2e%2e", "data/a", "config/", &disguised] {
            assert_eq!(RestPath::parse(path), None, "{path}");
        }
    }
}
