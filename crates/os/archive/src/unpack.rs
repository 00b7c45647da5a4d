use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, RawMode, Timespec, Timestamps, UTIME_OMIT, fchmod, futimens, mkdirat, openat, renameat,
    symlinkat, unlinkat,
};
use rustix::io::Errno;
use tar::{Archive, EntryType};

use crate::entry::{EntryReader, Item};

/// The deepest nesting of directories. Each level needs a file descriptor.
const MAX_DEPTH: usize = 256;

/// The maximum number of attempts to find an unused name.
const ATTEMPTS: u32 = 1_000;

/// The reason why an archive could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// The destination is missing or cannot be used.
    #[error("{}: {source}", path.display())]
    Destination {
        /// The destination, or the directory that it should be in.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file cannot be written.
    #[error("{path}: {source}")]
    Write {
        /// The file's path in the archive.
        path: String,
        /// The I/O error.
        source: io::Error,
    },
    /// The archive is unreadable or truncated.
    #[error("the copy was interrupted: {0}")]
    Read(io::Error),
    /// The archive has a path that escapes the destination: a path traversal attack.
    #[error("copy aborted: the sender tried to write {0:?}, which is outside of the destination")]
    Outside(String),
}

/// The result of unpacking.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unpacked {
    /// The number of files and links.
    pub files: u64,
    /// The size of the files, in bytes.
    pub bytes: u64,
}

/// Unpacks an archive with one file or directory. If `destination` is a directory, the copy goes into it under its own name. Otherwise the
/// copy gets the path `destination`, whose directory must exist. A directory that exists already keeps its other files.
///
/// Modes (without setuid and the like) and times are kept, owners are not. Links that escape the copy are omitted, and so is everything
/// that is neither a file nor a directory; `skipped` is called with the path of each.
///
/// # Errors
/// The archive is corrupt or hostile, or a file cannot be written. Files that were complete before stay.
pub fn unpack(from: impl Read, destination: &Path, skipped: impl FnMut(&str)) -> Result<Unpacked, UnpackError> {
    unpack_into(from, Tree::open(destination)?, skipped)
}

/// Like [`unpack`], but a copy in a directory gets `name`. An untrusted sender could otherwise replace any file there, as with scp
/// (CVE-2019-6111).
///
/// # Errors
/// See [`unpack`].
pub fn unpack_as(
    from: impl Read,
    destination: &Path,
    name: &OsStr,
    skipped: impl FnMut(&str),
) -> Result<Unpacked, UnpackError> {
    let mut tree = Tree::open(destination)?;
    tree.top.get_or_insert_with(|| name.as_bytes().to_vec());
    unpack_into(from, tree, skipped)
}

fn unpack_into(from: impl Read, mut tree: Tree, mut skipped: impl FnMut(&str)) -> Result<Unpacked, UnpackError> {
    let mut archive = Archive::new(from);
    let mut entries = EntryReader::new(&mut archive).map_err(UnpackError::Read)?;
    let mut done = Unpacked::default();
    while let Some(mut item) = entries.next().map_err(UnpackError::Read)? {
        let shown = String::from_utf8_lossy(&item.path).into_owned();
        let Some(path) = tree.resolve_path(&item.path) else { return Err(UnpackError::Outside(shown)) };
        let failed = |source| UnpackError::Write { path: shown.clone(), source };
        let (name, directories) = path.split_last().ok_or_else(|| UnpackError::Outside(shown.clone()))?;
        match item.content.header().entry_type() {
            EntryType::Directory => {
                tree.enter(&path).map_err(failed)?;
                if let Some(level) = tree.levels.last_mut() {
                    level.attributes = Some(Attributes::of(&item));
                }
            }
            EntryType::Regular | EntryType::Continuous => {
                let directory = tree.enter(directories).map_err(failed)?;
                done.bytes += write_file(directory, name, &mut item).map_err(failed)??;
                done.files += 1;
            }
            EntryType::Symlink if stays_inside(directories.len(), &item.link) => {
                let directory = tree.enter(directories).map_err(failed)?;
                let link = |temporary: &str| symlinkat(OsStr::from_bytes(&item.link), directory, temporary);
                let ((), temporary) = with_temp_name(link).map_err(failed)?;
                rename_into_place(directory, &temporary, name).map_err(failed)?;
                done.files += 1;
            }
            _ => skipped(&shown),
        }
    }
    tree.leave(0);
    Ok(done)
}

/// The ancestors of the current directory. They stay open, so that none can be swapped for a symlink.
struct Tree {
    base: OwnedFd,
    /// Overrides the name of the top-level entry.
    top: Option<Vec<u8>>,
    levels: Vec<Level>,
}

struct Level {
    name: Vec<u8>,
    directory: OwnedFd,
    /// The attributes that the directory gets once everything is in it.
    attributes: Option<Attributes>,
}

#[derive(Debug, Clone, Copy)]
struct Attributes {
    mode: Mode,
    modified: i64,
}

impl Attributes {
    fn of<R: Read>(item: &Item<'_, R>) -> Self {
        let header = item.content.header();
        let modified = header.mtime().ok().and_then(|time| i64::try_from(time).ok()).unwrap_or(0);
        Self { mode: Mode::from_raw_mode((header.mode().unwrap_or(0o644) & 0o777) as RawMode), modified }
    }

    fn apply(self, to: &OwnedFd) -> io::Result<()> {
        fchmod(to, self.mode)?;
        let omitted = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
        let modified = Timespec { tv_sec: self.modified, tv_nsec: 0 };
        Ok(futimens(to, &Timestamps { last_access: omitted, last_modification: modified })?)
    }
}

impl Tree {
    fn open(destination: &Path) -> Result<Self, UnpackError> {
        let (base, top) = match (destination.is_dir(), destination.file_name()) {
            (false, Some(name)) if !destination.as_os_str().as_bytes().ends_with(b"/") => {
                let parent = destination.parent().filter(|parent| !parent.as_os_str().is_empty());
                (parent.unwrap_or(Path::new(".")), Some(name.as_bytes().to_vec()))
            }
            _ => (destination, None),
        };
        let opened = openat(CWD, base, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let base = opened.map_err(|error| UnpackError::Destination { path: base.to_owned(), source: error.into() })?;
        Ok(Self { base, top, levels: Vec::new() })
    }

    /// Returns an entry's destination path components; `None` if it would escape the destination.
    fn resolve_path(&self, path: &[u8]) -> Option<Vec<Vec<u8>>> {
        let names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".");
        let mut names: Vec<Vec<u8>> = names.map(<[u8]>::to_vec).collect();
        if path.starts_with(b"/") || names.iter().any(|name| name == b".." || name.contains(&0)) {
            return None;
        }
        let first = names.first_mut()?;
        if let Some(top) = &self.top {
            first.clone_from(top);
        }
        Some(names)
    }

    /// Opens the directory at `path` and creates it if necessary.
    fn enter(&mut self, path: &[Vec<u8>]) -> io::Result<&OwnedFd> {
        let common = self.levels.iter().zip(path).take_while(|(level, name)| level.name == **name).count();
        self.leave(common);
        if path.len() > MAX_DEPTH {
            return Err(io::Error::other("the directories are nested too deeply"));
        }
        for name in &path[common..] {
            let above = self.levels.last().map_or(&self.base, |level| &level.directory);
            let file = OsStr::from_bytes(name);
            match mkdirat(above, file, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = openat(above, file, flags, Mode::empty())?;
            self.levels.push(Level { name: name.clone(), directory, attributes: None });
        }
        Ok(self.levels.last().map_or(&self.base, |level| &level.directory))
    }

    /// Leaves all directories but the first `levels`, and gives them their attributes.
    fn leave(&mut self, levels: usize) {
        while self.levels.len() > levels {
            if let Some(Level { directory, attributes: Some(attributes), .. }) = self.levels.pop() {
                // The files are there; a directory of somebody else may keep its own mode.
                let _ = attributes.apply(&directory);
            }
        }
    }
}

/// Writes a file atomically, through a temporary name. The inner error is from reading the archive.
fn write_file<R: Read>(
    directory: &OwnedFd,
    name: &[u8],
    item: &mut Item<'_, R>,
) -> io::Result<Result<u64, UnpackError>> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let create = |temporary: &str| openat(directory, temporary, flags, Mode::from_raw_mode(0o600));
    let (file, temporary) = with_temp_name(create)?;
    let attributes = Attributes::of(item);
    let size = item.content.header().entry_size()?;
    let mut file = File::from(file);
    let written = io::copy(&mut item.content, &mut file).and_then(|copied| match copied == size {
        true => attributes.apply(&file.as_fd().try_clone_to_owned()?),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    });
    match written {
        Ok(()) => rename_into_place(directory, &temporary, name)?,
        Err(error) => {
            let _ = unlinkat(directory, &temporary, AtFlags::empty());
            return match error.kind() {
                io::ErrorKind::UnexpectedEof => Ok(Err(UnpackError::Read(error))),
                _ => Err(error),
            };
        }
    }
    Ok(Ok(size))
}

/// Calls `create` with new names until one is unused.
fn with_temp_name<T>(create: impl Fn(&str) -> rustix::io::Result<T>) -> io::Result<(T, String)> {
    let process = std::process::id();
    for attempt in 0..ATTEMPTS {
        let name = format!(".icefield-{process}-{attempt}");
        match create(&name) {
            Err(Errno::EXIST) => {}
            created => return Ok((created?, name)),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

fn rename_into_place(directory: &OwnedFd, temporary: &str, name: &[u8]) -> io::Result<()> {
    renameat(directory, temporary, directory, OsStr::from_bytes(name)).map_err(|error| {
        let _ = unlinkat(directory, temporary, AtFlags::empty());
        error.into()
    })
}

/// True if a symlink at `depth` resolves inside the copy. The copy's root counts as the first level.
fn stays_inside(depth: usize, target: &[u8]) -> bool {
    let names = target.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".");
    let ups = names.clone().take_while(|name| *name == b"..").count();
    // After a name, `..` could leave the copy through another link.
    let is_direct = !names.skip(ups).any(|name| name == b"..");
    !target.is_empty() && !target.starts_with(b"/") && is_direct && ups < depth
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
