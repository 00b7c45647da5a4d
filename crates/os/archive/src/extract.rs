use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Cursor, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use tar::{Archive, EntryType};

use crate::decompress;
use crate::entry::EntryReader;

/// The offset of the magic bytes in a tar header, and their value.
const MAGIC_OFFSET: usize = 257;
const USTAR: &[u8] = b"ustar";

/// Extracts a tar archive of any origin into the directory `to`. It may be compressed with gzip, xz or Zstandard. Returns false, and
/// writes nothing, if the file is no such archive.
///
/// # Errors
/// The archive is corrupt or has more than `limit` bytes when it is decompressed, escapes the directory, or is a ZIP archive, which is not
/// supported.
pub fn extract(file: File, to: &Path, limit: u64) -> io::Result<bool> {
    open(file, limit)?.map(|mut archive| archive.unpack(to)).transpose().map(|unpacked| unpacked.is_some())
}

/// Extracts a tar archive like [`extract`], but creates only plain files and directories. A link to another of its files becomes that
/// file.
///
/// # Errors
/// As for [`extract`]. Also if it is no archive, or has anything else, such as a device or a path with `..`.
pub fn extract_files(file: File, to: &Path, limit: u64) -> io::Result<()> {
    /// The maximum number of files that [`extract_files`] accepts in an archive.
    const MAX_FILES: usize = 10_000;
    let mut archive = open(file, limit)?.ok_or_else(|| io::Error::other("not a tar archive"))?;
    let mut entries = EntryReader::new(&mut archive)?;
    let mut links = Vec::new();
    for _ in 0..MAX_FILES {
        let Some(mut item) = entries.next()? else {
            return links.into_iter().try_for_each(|(target, link)| fs::hard_link(target, link));
        };
        let name = Path::new(OsStr::from_bytes(&item.path)).to_owned();
        let reject = |what: &str| io::Error::other(format!("entry {name:?} {what}"));
        let within = |path: &Path| join_within(to, path).ok_or_else(|| reject("escapes the archive root"));
        let path = within(&name)?;
        let target = Path::new(OsStr::from_bytes(&item.link));
        let directory = if path == to { to } else { path.parent().unwrap_or(to) };
        fs::create_dir_all(directory)?;
        match item.content.header().entry_type() {
            EntryType::Regular => io::copy(&mut item.content, &mut File::create(path)?).map(drop)?,
            EntryType::Symlink => links.push((within(&name.with_file_name(target))?, path)),
            EntryType::Link => links.push((within(target)?, path)),
            EntryType::Directory | EntryType::XHeader | EntryType::XGlobalHeader => {}
            _ => return Err(reject("is neither a file nor a directory")),
        }
    }
    Err(io::Error::other(format!("the archive has more than {MAX_FILES} files")))
}

/// Joins `path` to `top`, or returns `None` if it would escape. There are no links below `top`.
fn join_within(top: &Path, path: &Path) -> Option<PathBuf> {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => parts.push(name),
            Component::CurDir => {}
            Component::ParentDir => {
                parts.pop()?;
            }
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(parts.into_iter().fold(top.to_owned(), |path, part| path.join(part)))
}

/// Opens a tar archive that may be compressed. Returns `None` if the file is none.
fn open(file: File, limit: u64) -> io::Result<Option<Archive<impl Read>>> {
    let mut limited = LimitedReader::new(decompress(file)?, limit);
    let mut head = Vec::new();
    // A file that cannot be decompressed is not an archive, but may be an executable with the same first bytes.
    let is_archive = Read::by_ref(&mut limited).take(512).read_to_end(&mut head).is_ok() && has_magic(&head);
    Ok(is_archive.then(|| Archive::new(Cursor::new(head).chain(limited))))
}

fn has_magic(head: &[u8]) -> bool {
    head.get(MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(USTAR))
}

/// A reader with a size limit, against decompression bombs.
pub(crate) struct LimitedReader<R> {
    from: R,
    left: u64,
    limit: u64,
}

impl<R> LimitedReader<R> {
    pub(crate) const fn new(from: R, limit: u64) -> Self {
        Self { from, left: limit, limit }
    }
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(to)?;
        self.left = self
            .left
            .checked_sub(read as u64)
            .ok_or_else(|| io::Error::other(format!("the archive extracts to more than {} MiB", self.limit >> 20)))?;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{Seek as _, Write};

    use super::*;

    fn tar(path: &str, content: &[u8]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        header.set_cksum();
        archive.append(&header, content).unwrap();
        archive.into_inner().unwrap()
    }

    fn extracted(bytes: &[u8], to: &Path) -> io::Result<bool> {
        let mut file = tempfile::tempfile()?;
        file.write_all(bytes)?;
        file.rewind()?;
        extract(file, to, 1 << 20)
    }

    #[test]
    fn archives_of_each_compression_are_known() {
        let archive = tar("tool", b"#!/bin/sh\n");
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&archive).unwrap();
        let mut xz = liblzma::write::XzEncoder::new(Vec::new(), 1);
        xz.write_all(&archive).unwrap();
        let zstd = zstd::encode_all(&archive[..], 1).unwrap();
        for bytes in [archive, gzip.finish().unwrap(), xz.finish().unwrap(), zstd] {
            let to = tempfile::tempdir().unwrap();
            assert!(extracted(&bytes, to.path()).unwrap());
            assert_eq!(fs::read(to.path().join("tool")).unwrap(), b"#!/bin/sh\n");
        }
    }

    #[test]
    fn other_files_are_left_to_the_caller() {
        let to = tempfile::tempdir().unwrap();
        for bytes in [&b""[..], b"#!/bin/sh\n", b"\x1f\x8b", b"\x7fELF"] {
            assert!(!extracted(bytes, to.path()).unwrap());
        }
        assert!(extracted(b"PK\x03\x04", to.path()).unwrap_err().to_string().contains("ZIP"));
    }

    #[test]
    fn nothing_hostile_is_extracted() {
        let data_dir = tempfile::tempdir().unwrap();
        let to = data_dir.path().join("to");
        fs::create_dir(&to).unwrap();
        let _ = extracted(&tar("../outside", b"x"), &to);
        assert_eq!(fs::read_dir(data_dir.path()).unwrap().count(), 1);
        let bomb = zstd::encode_all(&tar("zeros", &vec![0; 8 << 20])[..], 1).unwrap();
        assert!(bomb.len() < 10_000);
        assert!(extracted(&bomb, &to).unwrap_err().to_string().contains("zeros"));
    }
}
