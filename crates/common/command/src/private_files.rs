//! Files and directories that control what this user's commands do, so they must not come from anybody else.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::process::geteuid;

use crate::CommandError;

/// Creates a directory that only this user can read. If the directory exists, others lose the permission to write into it. Returns its path
/// without symlinks.
///
/// # Errors
/// The directory cannot be created, or belongs to another user.
pub fn private_directory(path: &Path) -> Result<PathBuf, CommandError> {
    let failed = |error| CommandError::caused_by(format!("cannot use the directory {}", path.display()), &error);
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
    let found = existing_directory(path)?;
    let mode = fs::metadata(&found).map_err(failed)?.mode();
    if mode & 0o022 != 0 {
        fs::set_permissions(&found, Permissions::from_mode(mode & 0o7755)).map_err(failed)?;
    }
    Ok(found)
}

/// Returns the path of an existing directory without symlinks.
///
/// # Errors
/// The directory does not exist, or belongs to another user.
pub fn existing_directory(path: &Path) -> Result<PathBuf, CommandError> {
    let failed = |error| CommandError::caused_by(format!("cannot find {}", path.display()), &error);
    let found = fs::canonicalize(path).map_err(failed)?;
    if fs::metadata(&found).map_err(failed)?.uid() == geteuid().as_raw() {
        return Ok(found);
    }
    Err(CommandError::new(format!("{} belongs to another user, who could tamper with it", found.display()))
        .hint("choose a directory that you own"))
}

/// Reads a file that only this user could have written.
///
/// # Errors
/// The file cannot be read, or another user could have written it: [`ErrorKind::PermissionDenied`].
pub fn read_private(path: &Path) -> io::Result<Vec<u8>> {
    // Without NONBLOCK, a named pipe that somebody has put there would keep the command waiting.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let mut file = File::options().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.uid() != geteuid().as_raw() || metadata.mode() & 0o002 != 0 {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "the file is writable by another user"));
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    Ok(content)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn written_files_are_private() {
        let home = tempfile::tempdir().unwrap();
        let directory = private_directory(&home.path().join("a/b")).unwrap();
        assert_eq!((mode(&directory), mode(directory.parent().unwrap())), (0o700, 0o700));
        let path = directory.join("file");
        // A draft from an earlier run, which others could read.
        fs::write(directory.join("file.new"), "old").unwrap();
        icefield_fs::write_private(&path, b"new").unwrap();
        assert_eq!((read_private(&path).unwrap(), mode(&path)), (b"new".to_vec(), 0o600));
        fs::set_permissions(&directory, Permissions::from_mode(0o777)).unwrap();
        assert_eq!(mode(&private_directory(&directory).unwrap()), 0o755);
    }

    #[test]
    fn files_writable_by_others_are_rejected() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        fs::write(&path, "x").unwrap();
        assert!(read_private(&path).is_ok());
        symlink(&path, home.path().join("link")).unwrap();
        assert!(read_private(&home.path().join("link")).is_err());
        fs::set_permissions(&path, Permissions::from_mode(0o666)).unwrap();
        assert_eq!(read_private(&path).unwrap_err().kind(), ErrorKind::PermissionDenied);
    }

    mod system {
        use super::*;

        #[test]
        fn files_of_other_users_are_rejected() {
            icefield_lab::require::root();
            let home = tempfile::tempdir().unwrap();
            let path = home.path().join("file");
            fs::write(&path, "x").unwrap();
            chown(&path, Some(65_534), None).unwrap();
            assert_eq!(read_private(&path).unwrap_err().kind(), ErrorKind::PermissionDenied);
            chown(home.path(), Some(65_534), None).unwrap();
            let error = private_directory(home.path()).unwrap_err().text();
            assert!(error.contains("belongs to another user"), "{error}");
        }
    }
}
