//! Owners and modes of the files that replicas may read.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::nonblocking;
use icefield_plan::ReplicaId;
use rustix::process::geteuid;

use super::DataDir;
use crate::Account;

/// The users that may access the folders and files of a replica.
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

    /// Returns the access for a replica in a sandbox, whose users do not come through the node's folders.
    pub fn of_sandbox(account: Option<&Account>) -> Self {
        match Self::of(account) {
            Self::Everyone => Self::Agent,
            access => access,
        }
    }

    /// Ensures that a folder on the way to the replica's files exists. Users may pass through it, but not list it.
    pub fn ensure_passable(self, folder: &Path) -> io::Result<()> {
        self.make(folder, 0o710, 0o711)
    }

    /// Ensures that a folder of files exists, which users may list. Nobody else may write to it: the agent does, and a link in it
    /// could make the agent write anywhere.
    pub fn ensure_listable(self, folder: &Path) -> io::Result<()> {
        self.make(folder, 0o750, 0o755)
    }

    /// Ensures that a file exists which the replica can open for writing.
    pub fn ensure_writable(self, file: &Path) -> io::Result<()> {
        let file = nonblocking().create(true).append(true).mode(0o600).open(file)?;
        match self {
            Self::Of { uid, gid } => fchown(&file, Some(uid), Some(gid)),
            Self::Agent | Self::Everyone => Ok(()),
        }
    }

    fn make(self, folder: &Path, own: u32, everyone: u32) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(folder) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ if !fs::symlink_metadata(folder)?.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
            _ => {}
        }
        match self {
            Self::Agent => Ok(()),
            Self::Everyone => open(folder, everyone),
            Self::Of { gid, .. } => {
                chown(folder, Some(0), Some(gid))?;
                open(folder, own)
            }
        }
    }
}

fn open(folder: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(folder, Permissions::from_mode(mode))
}

/// Lets the users of services pass through a folder of the agent, if the agent can run services as other users.
pub fn open_to_services(folder: &Path) -> io::Result<()> {
    access_of_services().ensure_passable(folder)
}

/// Ensures that a folder of files exists which all services may list.
pub fn ensure_listable_by_services(folder: &Path) -> io::Result<()> {
    access_of_services().ensure_listable(folder)
}

/// Returns the access for files that all services share.
fn access_of_services() -> Access {
    if geteuid().is_root() { Access::Everyone } else { Access::Agent }
}

/// Lets the users with `access` reach the replica's own directory and its files.
pub fn open_paths(home: &DataDir, id: &ReplicaId, access: Access) -> Result<(), AccessError> {
    let folder = home.replica(id).root().to_owned();
    let opened = open_to_services(&home.replicas()).and_then(|()| access.ensure_passable(&folder));
    opened.map_err(|source| AccessError { folder, source })?;
    if access == Access::Everyone {
        let folder = home.replica(id).work();
        access.ensure_passable(&folder).map_err(|source| AccessError { folder, source })?;
    }
    Ok(())
}

/// An error of opening a replica's folder to the replica's user.
#[derive(Debug, thiserror::Error)]
#[error("cannot open {} to its user: {source}", folder.display())]
pub struct AccessError {
    folder: PathBuf,
    source: io::Error,
}

/// Returns the folders of `path` (a `PATH`) that every user can enter. If a program is in several folders, a service's user must
/// find one that it can execute.
pub fn path_for_services(path: &str) -> String {
    let open = path.split(':').filter(|folder| closed_ancestor(Path::new(folder)).is_none());
    open.collect::<Vec<_>>().join(":")
}

/// Returns the outermost folder on the path to `folder`, itself included, that not every user can pass through.
pub(crate) fn closed_ancestor(folder: &Path) -> Option<&Path> {
    let is_closed = |above: &&Path| fs::metadata(above).is_ok_and(|data| data.permissions().mode() & 0o001 == 0);
    folder.ancestors().filter(is_closed).last()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_looked_for_where_everybody_can_come_to() {
        let closed = tempfile::tempdir().unwrap();
        open(closed.path(), 0o700).unwrap();
        let inside = closed.path().join("bin");
        fs::create_dir(&inside).unwrap();
        assert_eq!(path_for_services(&format!("/usr/bin:{}:/bin", inside.display())), "/usr/bin:/bin");
    }
}
