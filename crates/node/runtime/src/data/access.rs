//! Owners and modes of the files that replicas may read.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use icefield_plan::ReplicaId;
use rustix::process::geteuid;

use super::DataDir;
use crate::Account;

/// The users that may access the directories and files of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Access {
    /// Only the agent's user, which also runs the replica.
    Agent,
    /// Everybody who knows their paths: the replica runs as root, and may start processes of other users.
    Everyone,
    /// The user and the group of the replica.
    Of { uid: u32, gid: u32 },
}

impl Access {
    /// Returns the access for a replica that runs as `account`; `None` stands for the agent's user.
    pub fn of(account: Option<&Account>) -> Self {
        match account {
            Some(Account { uid, gid, .. }) if *uid != 0 => Self::Of { uid: *uid, gid: *gid },
            _ if geteuid().is_root() => Self::Everyone,
            _ => Self::Agent,
        }
    }

    /// Returns the file permissions for a container or VM, whose own users never traverse the host's directories.
    pub fn for_sandbox_account(account: Option<&Account>) -> Self {
        match Self::of(account) {
            Self::Everyone => Self::Agent,
            access => access,
        }
    }

    /// Ensures that a parent directory of the replica's files exists. Users may traverse it, but not list it.
    pub fn ensure_traversable(self, directory: &Path) -> io::Result<()> {
        self.create(directory, 0o710, 0o711)
    }

    /// Ensures that a directory of files exists, which users may list. Nobody else may write to it: the agent does, and a link in it
    /// could make the agent write anywhere.
    pub fn ensure_listable(self, directory: &Path) -> io::Result<()> {
        self.create(directory, 0o750, 0o755)
    }

    fn create(self, directory: &Path, own: u32, everyone: u32) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ if !fs::symlink_metadata(directory)?.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
            _ => {}
        }
        match self {
            Self::Agent => Ok(()),
            Self::Everyone => open(directory, everyone),
            Self::Of { gid, .. } => {
                chown(directory, Some(0), Some(gid))?;
                open(directory, own)
            }
        }
    }
}

fn open(directory: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(mode))
}

/// Lets the service users traverse a directory of the agent, if the agent can run services as other users.
pub fn open_to_services(directory: &Path) -> io::Result<()> {
    access_of_services().ensure_traversable(directory)
}

/// Ensures that a directory of files exists which all services may list.
pub fn ensure_listable_by_services(directory: &Path) -> io::Result<()> {
    access_of_services().ensure_listable(directory)
}

/// Returns the access for files that all services share.
fn access_of_services() -> Access {
    if geteuid().is_root() { Access::Everyone } else { Access::Agent }
}

/// Lets the users with `access` reach the replica's own directory and its files.
pub fn open_paths(dirs: &DataDir, id: &ReplicaId, access: Access) -> Result<(), AccessError> {
    let directory = dirs.replica(id).root().to_owned();
    let opened = open_to_services(&dirs.replicas()).and_then(|()| access.ensure_traversable(&directory));
    opened.map_err(|source| AccessError { directory, source })?;
    if access == Access::Everyone {
        let directory = dirs.replica(id).work();
        access.ensure_traversable(&directory).map_err(|source| AccessError { directory, source })?;
    }
    Ok(())
}

/// An error while granting a replica's user access to its directory.
#[derive(Debug, thiserror::Error)]
#[error("cannot give the service's user access to {}: {source}", directory.display())]
pub struct AccessError {
    directory: PathBuf,
    source: io::Error,
}

/// Returns the directories of `path` (a `PATH`) that every user can enter. If a program is in several directories, a service's user must
/// find one that it can execute.
pub fn path_for_services(path: &str) -> String {
    let open = path.split(':').filter(|directory| inaccessible_ancestor(Path::new(directory)).is_none());
    open.collect::<Vec<_>>().join(":")
}

/// Returns the outermost directory on the path to `directory`, itself included, that not every user can traverse.
pub(crate) fn inaccessible_ancestor(directory: &Path) -> Option<&Path> {
    let is_closed = |above: &&Path| fs::metadata(above).is_ok_and(|data| data.permissions().mode() & 0o001 == 0);
    directory.ancestors().filter(is_closed).last()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_path_has_only_world_accessible_directories() {
        let closed = tempfile::tempdir().unwrap();
        open(closed.path(), 0o700).unwrap();
        let inside = closed.path().join("bin");
        fs::create_dir(&inside).unwrap();
        assert_eq!(path_for_services(&format!("/usr/bin:{}:/bin", inside.display())), "/usr/bin:/bin");
    }
}
