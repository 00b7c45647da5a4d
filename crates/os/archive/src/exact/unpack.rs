use std::cell::RefCell;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, lchown};
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use icefield_fs::untrusted::Handle;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, UTIME_OMIT, mknodat, utimensat};
use rustix::process::geteuid;
use tar::{Archive, Entry, EntryType};

use super::checksum::{ChecksumReader, ReadState, read_checksum};
use super::{CONTENT_KEY, attributes};
use crate::records::Records;

/// The maximum number of bytes that the paths of all directories may have together. Their modes and times are set at the end.
const MAX_DIRECTORY_PATH_BYTES: usize = 256 << 20;

/// The result of unpacking an exact copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnpackedExactly {
    /// The size of all files, in bytes.
    pub bytes: u64,
    /// True if the archive has an Icefield checksum entry, which other tar tools do not write.
    pub has_checksum: bool,
}

/// The reason why an exact copy could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ExactUnpackError {
    /// The archive is unreadable, truncated or corrupt.
    #[error("the archive is corrupt or truncated: {0}")]
    Read(io::Error),
    /// The checksum does not match.
    #[error("the archive is corrupt: checksum mismatch")]
    Checksum,
    /// The archive has an entry outside the expected directories.
    #[error("unexpected path {path:?} in the archive{}", directories(.expected))]
    Unexpected {
        /// The path in the archive.
        path: String,
        /// The top-level directories that the archive may contain.
        expected: Vec<String>,
    },
    /// The archive has no entry for its own root.
    #[error("the archive is not of a directory's content; create it with `tar -C DIRECTORY -cf FILE .`")]
    NoRoot,
    /// A file cannot be written.
    #[error("{path}: {source}")]
    Write {
        /// The file's path in the archive.
        path: String,
        /// The I/O error.
        source: io::Error,
    },
}

/// Unpacks an exact copy into the directory `to`, which must be empty and open to nobody else. If `names` are given, the archive may have
/// only directories with these names.
///
/// Only root can set owners. The archive is untrusted, so setuid bits are dropped and devices are skipped.
///
/// # Errors
/// The archive is corrupt, incomplete or hostile, or a file cannot be written. What is in `to` then is of no use.
pub fn unpack_exactly(
    from: impl Read,
    to: &Path,
    names: Option<&[String]>,
) -> Result<UnpackedExactly, ExactUnpackError> {
    unpack_with_contents(from, to, names, None)
}

/// Unpacks what `tar -C DIRECTORY -c .` has written, like [`unpack_exactly`]. `to` gets the owner and the mode of that directory, so its
/// parent must be open to nobody else.
///
/// # Errors
/// Also if the archive has no entry `.`, as when it has the directory itself.
pub fn unpack_directory_exactly(from: impl Read, to: &Path) -> Result<UnpackedExactly, ExactUnpackError> {
    unpack(from, to, (None, None), true)
}

/// Unpacks an archive like [`unpack_exactly`]. With `contents`, a directory of numbered regular files, it takes its files from there.
pub(crate) fn unpack_with_contents(
    from: impl Read,
    to: &Path,
    names: Option<&[String]>,
    contents: Option<&Path>,
) -> Result<UnpackedExactly, ExactUnpackError> {
    unpack(from, to, (names, contents), false)
}

fn unpack(
    from: impl Read,
    to: &Path,
    (names, contents): (Option<&[String]>, Option<&Path>),
    expects_root: bool,
) -> Result<UnpackedExactly, ExactUnpackError> {
    let (reader, state) = ChecksumReader::new(from);
    let mut archive = Archive::new(reader);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(geteuid().is_root());
    archive.set_preserve_mtime(false);
    archive.set_overwrite(false);
    archive.set_mask(0o6000);
    let mut unpacker = Unpacker { to, names, contents, state, expects_root, directories: Vec::new(), path_bytes: 0 };
    let mut done = UnpackedExactly { bytes: 0, has_checksum: false };
    let mut entries = archive.entries().map_err(ExactUnpackError::Read)?;
    loop {
        unpacker.state.borrow_mut().begin_headers();
        let Some(entry) = entries.next() else { break };
        let mut entry = entry.map_err(ExactUnpackError::Read)?;
        if entry.header().entry_type() == EntryType::XGlobalHeader {
            let sum = unpacker.state.borrow().sum();
            match read_checksum(&mut entry).map_err(ExactUnpackError::Read)? {
                Some(written) if written == sum => done.has_checksum = true,
                Some(_) => return Err(ExactUnpackError::Checksum),
                None => {}
            }
            continue;
        }
        if done.has_checksum {
            return Err(ExactUnpackError::Checksum);
        }
        let records = unpacker.state.borrow_mut().begin_content();
        done.bytes += unpacker.unpack(&mut entry, &records)?;
        // The rest of an entry is no header.
        io::copy(&mut entry, &mut io::sink()).map_err(ExactUnpackError::Read)?;
    }
    // The tar library accepts an archive that is cut off between two entries.
    if unpacker.state.borrow().has_failed() {
        return Err(ExactUnpackError::Read(io::Error::other("it has no end-of-archive marker")));
    }
    if unpacker.expects_root {
        return Err(ExactUnpackError::NoRoot);
    }
    unpacker.finish_directories()?;
    Ok(done)
}

fn directories(expected: &[String]) -> String {
    if expected.is_empty() { String::new() } else { format!("; allowed directories: {}", expected.join(", ")) }
}

struct Unpacker<'a> {
    to: &'a Path,
    names: Option<&'a [String]>,
    contents: Option<&'a Path>,
    state: Rc<RefCell<ReadState>>,
    /// True while the entry `.` must still come.
    expects_root: bool,
    directories: Vec<Directory>,
    /// The length of all paths in `directories`.
    path_bytes: usize,
}

/// A directory whose mode and mtime are set after its contents are unpacked.
struct Directory {
    path: PathBuf,
    mode: u32,
    modified_at: Timespec,
}

impl Unpacker<'_> {
    /// Unpacks an entry. Returns its size.
    fn unpack(&mut self, entry: &mut Entry<'_, impl Read>, records: &Records) -> Result<u64, ExactUnpackError> {
        let shown = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let unexpected =
            || ExactUnpackError::Unexpected { path: shown.clone(), expected: self.names.unwrap_or_default().to_vec() };
        let path = entry.path().ok().and_then(|path| normalize(&path)).ok_or_else(unexpected)?;
        let Some(first) = path.components().next() else {
            if !std::mem::take(&mut self.expects_root) {
                return Ok(0);
            }
            let created = self.create_directory(entry, records, self.to);
            return created.map_err(|source| ExactUnpackError::Write { path: shown, source });
        };
        let is = |name: &String| first.as_os_str().as_bytes() == name.as_bytes();
        let is_in_directory = path.components().nth(1).is_some() || entry.header().entry_type() == EntryType::Directory;
        if self.names.is_some_and(|names| !is_in_directory || !names.iter().any(is)) {
            return Err(unexpected());
        }
        self.check_parents(&path).map_err(|source| ExactUnpackError::Write { path: shown.clone(), source })?;
        let target = self.to.join(&path);
        let done = match entry.header().entry_type() {
            EntryType::Directory => self.create_directory(entry, records, &target),
            EntryType::Fifo => self.create_fifo(entry, records, &target),
            EntryType::Link => self.create_hard_link(entry, &target),
            EntryType::Block | EntryType::Char => return Ok(0),
            _ => self.create_file(entry, records, &target),
        };
        done.map_err(|source| match self.state.borrow().has_failed() {
            true => ExactUnpackError::Read(source),
            false => ExactUnpackError::Write { path: shown, source },
        })
    }

    fn create_file(&self, entry: &mut Entry<'_, impl Read>, records: &Records, target: &Path) -> io::Result<u64> {
        // The library would unpack such a file under another name, with its map of holes as content.
        if records.iter().any(|(key, _)| key.starts_with(b"GNU.sparse.")) {
            return Err(io::Error::other("sparse files in PAX format are not supported; use `tar --format=gnu`"));
        }
        let kind = entry.header().entry_type();
        if let Some(contents) = self.contents
            && kind == EntryType::Regular
        {
            return link_content(contents, entry, records, target).map(|()| 0);
        }
        let size = entry.size();
        let modified_at = modified_at(entry, records)?;
        if !entry.unpack_in(self.to)? {
            return Err(io::Error::other("the path escapes the destination"));
        }
        write_attributes(target, records)?;
        set_time(target, modified_at)?;
        Ok(if kind == EntryType::Symlink { 0 } else { size })
    }

    /// Unlike `tar`, this does not resolve an original that is a symlink, which may dangle or lead elsewhere.
    fn create_hard_link(&self, entry: &Entry<'_, impl Read>, target: &Path) -> io::Result<u64> {
        let original = entry.link_name()?.and_then(|name| normalize(&name));
        let original = original.ok_or_else(|| io::Error::other("the link escapes the destination"))?;
        self.check_parents(&original)?;
        DirBuilder::new().recursive(true).mode(0o755).create(target.parent().unwrap_or(self.to))?;
        fs::hard_link(self.to.join(original), target).map(|()| 0)
    }

    fn create_directory(&mut self, entry: &Entry<'_, impl Read>, records: &Records, target: &Path) -> io::Result<u64> {
        // `tar -c a/b/c` writes no entries for `a` and `a/b`.
        DirBuilder::new().recursive(true).mode(0o755).create(target.parent().unwrap_or(self.to))?;
        match DirBuilder::new().mode(0o700).create(target) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && target.symlink_metadata()?.is_dir() => {}
            created => created?,
        }
        write_attributes(target, records)?;
        set_owner(entry, target)?;
        self.path_bytes += target.as_os_str().len();
        if self.path_bytes > MAX_DIRECTORY_PATH_BYTES {
            return Err(io::Error::other("the archive has too many directories"));
        }
        let mode = entry.header().mode()? & 0o3777;
        let modified_at = modified_at(entry, records)?;
        self.directories.push(Directory { path: target.to_owned(), mode, modified_at });
        Ok(0)
    }

    fn create_fifo(&self, entry: &Entry<'_, impl Read>, records: &Records, target: &Path) -> io::Result<u64> {
        mknodat(CWD, target, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
        set_owner(entry, target)?;
        fs::set_permissions(target, Permissions::from_mode(entry.header().mode()? & 0o777))?;
        set_time(target, modified_at(entry, records)?)?;
        Ok(0)
    }

    /// Rejects a path through a symlink. Nobody else can write to the copy, so the result stays true.
    fn check_parents(&self, path: &Path) -> io::Result<()> {
        let mut parent = Handle::open(self.to)?;
        for name in path.parent().into_iter().flatten() {
            parent = match parent.child(name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                child => child?,
            };
            if !parent.metadata().is_dir() {
                return Err(io::Error::other("the path traverses a symlink or a file"));
            }
        }
        Ok(())
    }

    fn finish_directories(self) -> Result<(), ExactUnpackError> {
        for Directory { path, mode, modified_at } in self.directories.into_iter().rev() {
            let set =
                fs::set_permissions(&path, Permissions::from_mode(mode)).and_then(|()| set_time(&path, modified_at));
            set.map_err(|source| ExactUnpackError::Write { path: path.display().to_string(), source })?;
        }
        Ok(())
    }
}

/// Links the file that an entry refers to from `contents` to `target`, and gives it the entry's metadata.
fn link_content(contents: &Path, entry: &Entry<'_, impl Read>, records: &Records, target: &Path) -> io::Result<()> {
    let record = records.iter().find(|(key, _)| key == CONTENT_KEY.as_bytes());
    let number = record.and_then(|(_, value)| std::str::from_utf8(value).ok()?.parse::<u64>().ok());
    let number = number.ok_or_else(|| io::Error::other("the entry names no content"))?;
    fs::hard_link(contents.join(number.to_string()), target)?;
    write_attributes(target, records)?;
    set_owner(entry, target)?;
    fs::set_permissions(target, Permissions::from_mode(entry.header().mode()? & 0o1777))?;
    set_time(target, modified_at(entry, records)?)
}

/// Normalizes a path by dropping `.` components; `None` if it escapes the archive.
fn normalize(path: &Path) -> Option<PathBuf> {
    let mut normalize = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => normalize.push(name),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(normalize)
}

fn set_owner(entry: &Entry<'_, impl Read>, target: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let id = |number: u64| u32::try_from(number).map_err(io::Error::other);
    lchown(target, Some(id(entry.header().uid()?)?), Some(id(entry.header().gid()?)?))
}

/// Returns an entry's modification time.
fn modified_at(entry: &Entry<'_, impl Read>, records: &Records) -> io::Result<Timespec> {
    let exact = records.iter().find(|(key, _)| key == b"mtime").and_then(|(_, value)| {
        let (seconds, rest) = std::str::from_utf8(value).ok()?.split_once('.')?;
        let nanos: String = rest.chars().chain(std::iter::repeat('0')).take(9).collect();
        Some(Timespec { tv_sec: seconds.parse().ok()?, tv_nsec: nanos.parse().ok()? })
    });
    match exact {
        Some(exact) => Ok(exact),
        None => Ok(Timespec { tv_sec: i64::try_from(entry.header().mtime()?).unwrap_or(0), tv_nsec: 0 }),
    }
}

pub(super) fn set_time(path: &Path, modified_at: Timespec) -> io::Result<()> {
    let times = Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification: modified_at };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn write_attributes(path: &Path, records: &Records) -> io::Result<()> {
    let own = records
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(attributes::PAX_XATTR_PREFIX.as_bytes())?, value)));
    own.into_iter().try_for_each(|(name, value)| attributes::write(path, name, value))
}
