use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open};
use tar::{Builder, EntryType, Header};

/// Writes an archive of the file or directory at `path` to `to`. If `path` itself is a symlink, the archive has its target.
///
/// Unreadable files, sockets and the like are skipped; `skipped` is called for each. A file whose size changes meanwhile is truncated or
/// padded with zeros.
///
/// # Errors
/// `path` cannot be read, or `to` cannot be written.
pub fn pack(path: &Path, to: impl Write, mut skipped: impl FnMut(&Path, &io::Error)) -> io::Result<()> {
    let mut archive = Builder::new(to);
    let top = fs::canonicalize(path)?;
    // The first error is that of the caller's own path.
    if top.is_dir() {
        fs::read_dir(&top)?;
    } else {
        File::open(&top)?;
    }
    let name = path.file_name().or(top.file_name()).map_or_else(|| OsString::from("root"), ToOwned::to_owned);
    let mut waiting = vec![(top, PathBuf::from(name))];
    while let Some((path, name)) = waiting.pop() {
        match add(&mut archive, &path, &name) {
            Ok(()) => {}
            Err(AddError::Archive(error)) => return Err(error),
            Err(AddError::Source(error)) => {
                skipped(&path, &error);
                continue;
            }
        }
        if !path.symlink_metadata().is_ok_and(|data| data.is_dir()) {
            continue;
        }
        match fs::read_dir(&path) {
            Ok(entries) => {
                let entries = entries.flatten().map(|entry| (entry.path(), name.join(entry.file_name())));
                waiting.extend(entries);
            }
            Err(error) => skipped(&path, &error),
        }
    }
    archive.into_inner()?.flush()
}

/// The reason why a file is not in the archive.
enum AddError {
    /// The file cannot be read.
    Source(io::Error),
    /// The archive cannot be written.
    Archive(io::Error),
}

fn add(archive: &mut Builder<impl Write>, path: &Path, name: &Path) -> Result<(), AddError> {
    let data = path.symlink_metadata().map_err(AddError::Source)?;
    if data.is_symlink() {
        let target = fs::read_link(path).map_err(AddError::Source)?;
        let mut header = header(&data, EntryType::Symlink, 0);
        return archive.append_link(&mut header, name, target).map_err(AddError::Archive);
    }
    if data.is_dir() {
        return archive
            .append_data(&mut header(&data, EntryType::Directory, 0), name, io::empty())
            .map_err(AddError::Archive);
    }
    if !data.is_file() {
        return Err(AddError::Source(io::Error::other("not a regular file or directory")));
    }
    // The file may have been replaced by a pipe, which must not hold this up.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = open(path, flags, Mode::empty()).map_err(|error| AddError::Source(error.into()))?;
    let file = File::from(file);
    let data = file.metadata().map_err(AddError::Source)?;
    let content = file.chain(io::repeat(0)).take(data.len());
    archive.append_data(&mut header(&data, EntryType::Regular, data.len()), name, content).map_err(AddError::Archive)
}

fn header(data: &Metadata, kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(data.permissions().mode() & 0o777);
    header.set_mtime(u64::try_from(data.mtime()).unwrap_or(0));
    header.set_uid(0);
    header.set_gid(0);
    header
}
