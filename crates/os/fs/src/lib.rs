//! Atomic replacement of files, [`DiskSpace`], and [`untrusted`] directory trees. All state files are written through this crate.
//!
//! The content goes to a temporary file beside the target, which is then renamed. For durability, the file is flushed before the
//! rename and its directory after it (Pillai et al., "All File Systems Are Not Created Equal", 2014).

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod space;
#[cfg(any(test, not(target_os = "linux")))]
mod trusted;
#[cfg(target_os = "linux")]
pub mod untrusted;

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

pub use space::{DiskSpace, RESERVED_BYTES, check_room};
#[cfg(not(target_os = "linux"))]
pub use trusted::remove_tree;
#[cfg(target_os = "linux")]
pub use untrusted::remove_tree;

/// The durability guarantee of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Survives process exit, but may be empty after power loss, which readers must tolerate. Concurrent writers are allowed.
    ThisBoot,
    /// Survives power loss. Requires a single writer.
    PowerLoss,
}

/// Replaces or creates a file with exactly the permissions `mode`. Readers see the old content or the new one, never a part. A symlink at
/// `path` is replaced, not followed.
///
/// # Errors
/// The file cannot be written. It then has its old content, unless only the flush of its directory has failed.
pub fn replace(path: &Path, content: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    let temporary = match durability {
        // With a fixed name, the next write removes what a crash has left, which may be large or secret.
        Durability::PowerLoss => path.with_added_extension("new"),
        Durability::ThisBoot => path.with_added_extension(format!("{}.new", std::process::id())),
    };
    if let Err(error) = create(&temporary, content, mode, durability).and_then(|()| fs::rename(&temporary, path)) {
        // It must not keep a full disk full.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    if durability == Durability::PowerLoss {
        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(())
}

/// Durably replaces a file that only its owner can read.
///
/// # Errors
/// See [`replace`].
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(path, content, 0o600, Durability::PowerLoss)
}

/// Durably replaces a file that everybody can read.
///
/// # Errors
/// See [`replace`].
pub fn write_public(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(path, content, 0o644, Durability::PowerLoss)
}

/// Reads a text file that others write. Invalid UTF-8 is replaced, so that one comment or name does not hide all other lines.
///
/// # Errors
/// The file cannot be read.
pub fn read_lossy(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn create(path: &Path, content: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    // An earlier file may be a link, or be open in another process.
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    // The umask may have removed some permissions.
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(content)?;
    match durability {
        Durability::ThisBoot => Ok(()),
        Durability::PowerLoss => file.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let [key, victim] = ["key", "victim"].map(|name| directory.path().join(name));
        fs::write(&victim, "mine").unwrap();
        symlink(&victim, directory.path().join("key.new")).unwrap();
        write_private(&key, b"secret").unwrap();
        assert_eq!([&key, &victim].map(|path| fs::read_to_string(path).unwrap()), ["secret", "mine"]);
        assert_eq!(fs::symlink_metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_failed_write_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let occupied = directory.path().join("occupied");
        fs::create_dir(&occupied).unwrap();
        assert!(write_public(&occupied, b"content").is_err());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
