use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek as _, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use super::{MAX_ENTRIES, MAX_PACKAGE_SIZE};
use crate::nar::{Event, Parser};
use crate::verifier::{FileHashes, NarVerifier};
use crate::{Compression, Hash};

/// The read buffer size, in bytes.
const CHUNK_SIZE: usize = 256 << 10;

/// The modes of directories and executables, and of other files: world-readable and read-only.
const EXECUTABLE: u32 = 0o555;
const READABLE: u32 = 0o444;

/// Extracts the NAR in `file` into the new directory `to`, if its hash is `expected`.
///
/// # Errors
/// The NAR has another hash or is not that of a directory, or a file cannot be written.
pub fn unpack_verified(mut file: &File, expected: Hash, to: &Path) -> io::Result<()> {
    let found = hash_file(file)?.nar_hash;
    if found != expected {
        return Err(io::Error::other(format!("the NAR has the hash {found}, expected {expected}")));
    }
    file.rewind()?;
    unpack(file, to)
}

/// Parses an uncompressed NAR from its beginning, and returns its hashes and sizes.
pub(super) fn hash_file(mut file: &File) -> io::Result<FileHashes> {
    file.rewind()?;
    let mut verifier = NarVerifier::new(&Compression::None, MAX_PACKAGE_SIZE)?;
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        match file.read(&mut chunk)? {
            0 => return verifier.finish(),
            read => verifier.update(&chunk[..read])?,
        }
    }
}

/// Extracts a NAR into the new directory `to`. A malicious NAR cannot escape it: the parser rejects duplicate names and path traversal, so
/// no symlink in the package is ever followed.
///
/// # Errors
/// The NAR is not valid or not that of a directory, or a file cannot be written. The directory then has a part of the files.
pub(crate) fn unpack(mut nar: impl Read, to: &Path) -> io::Result<()> {
    let mut unpacker = Unpacker { at: to.to_owned(), depth: 0, entries: 0, file: None };
    let mut parser = Parser::default();
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        match nar.read(&mut chunk) {
            Ok(0) if parser.is_complete() => return Ok(()),
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => parser.read(&chunk[..read], &mut |event| unpacker.take(event))?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

struct Unpacker {
    /// The path of the entry that is being created.
    at: PathBuf,
    /// The number of open directories.
    depth: usize,
    entries: usize,
    file: Option<OpenFile>,
}

/// A file that is being written.
struct OpenFile {
    file: File,
    mode: u32,
    /// The number of bytes remaining.
    remaining: u64,
}

impl Unpacker {
    fn take(&mut self, event: Event<'_>) -> io::Result<()> {
        if self.depth == 0 && event != Event::Directory {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "package root is not a directory"));
        }
        match event {
            Event::Directory => {
                fs::create_dir(&self.at)?;
                self.depth += 1;
            }
            Event::Entry(name) => {
                self.entries += 1;
                if self.entries > MAX_ENTRIES {
                    let message = format!("package has more than {MAX_ENTRIES} files");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, message));
                }
                self.at.push(OsStr::from_bytes(name));
            }
            Event::Leave => {
                fs::set_permissions(&self.at, Permissions::from_mode(EXECUTABLE))?;
                self.depth -= 1;
                self.at.pop();
            }
            Event::Symlink(target) => {
                symlink(OsStr::from_bytes(target), &self.at)?;
                self.at.pop();
            }
            Event::Regular { executable, size, .. } => {
                let mode = if executable { EXECUTABLE } else { READABLE };
                self.file = Some(OpenFile { file: File::create_new(&self.at)?, mode, remaining: size });
                self.end_file()?;
            }
            Event::Contents(bytes) => {
                if let Some(file) = &mut self.file {
                    file.file.write_all(bytes)?;
                    file.remaining -= bytes.len() as u64;
                }
                self.end_file()?;
            }
        }
        Ok(())
    }

    /// Closes the open file if it is complete.
    fn end_file(&mut self) -> io::Result<()> {
        if let Some(OpenFile { file, mode, .. }) = self.file.take_if(|file| file.remaining == 0) {
            file.set_permissions(Permissions::from_mode(mode))?;
            self.at.pop();
        }
        Ok(())
    }
}
