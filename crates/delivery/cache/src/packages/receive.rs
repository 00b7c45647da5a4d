use std::collections::VecDeque;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_fs::RESERVED_BYTES;
use icefield_fs::remove_tree;

use super::{MAX_PACKAGE_SIZE, Packages, info};
use crate::compression::Compression;
use crate::store_path::StorePath;
use crate::verifier::NarVerifier;

/// The TTL of an incomplete upload.
pub(super) const PARTIAL_UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);
/// The file name suffix of incomplete uploads.
pub(super) const SUFFIX: &str = ".package";
/// The number of bytes after which an upload is flushed to the disk, so that its last request does not wait for all of them.
const SYNC_INTERVAL: u64 = 64 << 20;

/// The running hashes of the latest incomplete uploads, by file. Hashing gigabytes after the last chunk would exceed the timeout of
/// that request. An upload without an entry, as after a restart, is read again instead.
#[derive(Default)]
pub(super) struct UploadVerifiers(VecDeque<(PathBuf, NarVerifier)>);

impl UploadVerifiers {
    const CAPACITY: usize = 64;

    /// Removes the verifier of a file, and returns one that has seen its first `offset` bytes.
    fn take(&mut self, file: &Path, offset: u64) -> Option<NarVerifier> {
        let known = self.0.iter().position(|(path, _)| path == file).and_then(|index| self.0.remove(index));
        if offset == 0 {
            return NarVerifier::new(&Compression::None, MAX_PACKAGE_SIZE).ok();
        }
        known.map(|(_, verifier)| verifier).filter(|verifier| verifier.unpacked() == offset)
    }

    fn insert(&mut self, file: PathBuf, verifier: NarVerifier) {
        self.0.push_front((file, verifier));
        self.0.truncate(Self::CAPACITY);
    }
}

impl fmt::Debug for UploadVerifiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(path, _)| path)).finish()
    }
}

/// An error storing a chunk of a package upload.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The package exceeds the size limit or its announced size.
    #[error("the package has more than {0} bytes")]
    TooLarge(u64),
    /// The content hash does not match the package name. The upload is discarded.
    #[error("uploaded package is corrupt ({0}); upload it again")]
    HashMismatch(String),
    /// There is not enough disk space.
    #[error(
        "not enough disk space for a package of {size} bytes: {free} bytes are free, of which {RESERVED_BYTES} are reserved"
    )]
    Full {
        /// The size of the package.
        size: u64,
        /// The free space on the disk.
        free: u64,
    },
    /// The chunk cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Packages {
    /// Appends a chunk to the resumable upload of a package of `size` bytes, if `at` is the current offset. Returns the number of bytes
    /// received so far. The package is complete once all bytes have arrived and the hash matches.
    ///
    /// # Errors
    /// The package is too large or corrupt, or cannot be stored.
    pub fn receive(&self, path: &StorePath, size: u64, at: u64, part: &[u8]) -> Result<u64, ReceiveError> {
        if self.renew(path.hash())? { Ok(size) } else { self.receive_from("", path, size, at, part) }
    }

    /// Like [`Self::receive`], but returns `size` only once this sender has sent the whole package, even if it is here already.
    /// `sender` becomes a part of a file name.
    ///
    /// # Errors
    /// The package is too large or corrupt, or cannot be stored.
    pub fn receive_from(
        &self,
        sender: &str,
        path: &StorePath,
        size: u64,
        at: u64,
        part: &[u8],
    ) -> Result<u64, ReceiveError> {
        let mut verifiers = self.uploads.lock();
        if size > MAX_PACKAGE_SIZE {
            return Err(ReceiveError::TooLarge(MAX_PACKAGE_SIZE));
        }
        let name = self.directory.incoming_path(&format!("{path}{sender}{SUFFIX}"));
        let here = fs::metadata(&name).map_or(0, |file| file.len());
        if here >= size {
            // These bytes were never verified, so they must not pass for the package.
            remove_tree(&name)?;
            return Err(ReceiveError::TooLarge(size));
        }
        if at != here || part.is_empty() {
            return Ok(here);
        }
        let after = here + part.len() as u64;
        if after > size {
            return Err(ReceiveError::TooLarge(size));
        }
        // Other packages may have taken the space since the first part.
        let free = self.directory.free_disk_bytes()?;
        if free < (size - here).saturating_add(RESERVED_BYTES) {
            return Err(ReceiveError::Full { size, free });
        }
        let mut file = File::options().create(true).read(true).append(true).open(&name)?;
        if let Err(error) = file.write_all(part) {
            // Roll back the partial write, because the next chunk is appended.
            file.set_len(here)?;
            return Err(error.into());
        }
        // Invalid content is reported when the complete file is read again.
        let verifier =
            verifiers.take(&name, here).and_then(|mut verifier| verifier.update(part).is_ok().then_some(verifier));
        if after < size {
            if here / SYNC_INTERVAL != after / SYNC_INTERVAL {
                file.sync_data()?;
            }
            if let Some(verifier) = verifier {
                verifiers.insert(name, verifier);
            }
        } else if let Err(error) = self.complete(path, &file, &name, verifier) {
            fs::remove_file(&name)?;
            return Err(error);
        }
        Ok(after)
    }

    /// Verifies a complete upload, and moves it into place.
    fn complete(
        &self,
        path: &StorePath,
        file: &File,
        name: &Path,
        verifier: Option<NarVerifier>,
    ) -> Result<(), ReceiveError> {
        let hashes = match verifier {
            Some(verifier) => verifier.finish(),
            None => super::unpack::hash_file(file),
        };
        let hashes = hashes.map_err(|error| match error.raw_os_error() {
            Some(_) => ReceiveError::Io(error),
            None => ReceiveError::HashMismatch(error.to_string()),
        })?;
        let info = info(&hashes);
        if info.path != *path {
            return Err(ReceiveError::HashMismatch(format!("content hashes to {}", info.path)));
        }
        if self.renew(path.hash())? {
            return Ok(fs::remove_file(name)?);
        }
        file.sync_all()?;
        Ok(self.directory.publish(&info, |to| fs::rename(name, to))?)
    }
}
