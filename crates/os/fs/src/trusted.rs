//! Directory trees on a workstation without Linux, where no tenant can change them concurrently.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Removes a file, or a directory tree that may be read-only. A path that does not exist is no error.
///
/// # Errors
/// An entry cannot be removed.
#[cfg_attr(target_os = "linux", expect(unreachable_pub))]
pub fn remove_tree(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    let mut directories = vec![path.to_owned()];
    while let Some(directory) = directories.pop() {
        fs::set_permissions(&directory, Permissions::from_mode(0o700))?;
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                directories.push(entry.path());
            }
        }
    }
    fs::remove_dir_all(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_read_only_tree_is_removed_without_following_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for name in ["tree/inner/empty", "outside/kept"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        for link in ["tree/inner/link", "link"] {
            symlink(at("outside"), at(link)).unwrap();
        }
        fs::set_permissions(at("tree/inner"), Permissions::from_mode(0o500)).unwrap();
        fs::set_permissions(at("outside"), Permissions::from_mode(0o755)).unwrap();
        for name in ["tree", "link", "missing"] {
            remove_tree(&at(name)).unwrap();
            assert!(at(name).symlink_metadata().is_err(), "{name}");
        }
        assert!(at("outside/kept").exists());
        assert_eq!(at("outside").metadata().unwrap().permissions().mode() & 0o777, 0o755);
    }
}
