//! Backups of the control plane: one restic repository, whose snapshots have the replicated state and all packages that it names. Git
//! repositories, container images and Nix closures are packages, too.
//!
//! `leader` takes and tests the snapshots when the state says so, and `download` reads one into a server's directory.
//!
//! For the backups of volumes, `targets` connects to the buckets on behalf of nodes, and `retention` deletes expired snapshots.

mod download;
mod leader;
pub(crate) mod retention;
mod targets;

use std::io;
use std::path::{Path, PathBuf};

use icefield_raft::{ProposeError, RestoreError};
use icefield_restic::ResticError;

pub use self::download::{DownloadedBackup, download_backup};
pub(crate) use self::leader::run;
pub(crate) use self::targets::Targets;

/// The directory of the first recovery key's repository in the target. Those of later keys end in a hyphen and the key's fingerprint.
const REPOSITORY: &str = "control-plane";
/// The beginning of the tag of the last snapshot in a former key's repository. The fingerprint of a later key follows.
const REPLACED_BY: &str = "replaced-by=";
/// The file of a snapshot with the state, as `icefield cluster backup FILE` writes it.
const STATE: &str = "state";
/// The directory with the packages, in a snapshot and in a server's directory.
const PACKAGES: &str = "packages";

/// An error from taking, testing or downloading a backup of the control plane.
#[derive(Debug, thiserror::Error)]
pub enum ClusterBackupError {
    /// The repository cannot be read or written.
    #[error(transparent)]
    Restic(#[from] ResticError),
    /// The server cannot read the repository's password, or the target's secrets.
    #[error("{0}")]
    Credentials(String),
    /// The server's directory cannot be used.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] ProposeError),
    /// The state of the snapshot cannot be restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The user's key does not open the repository.
    #[error("wrong key: these are the backups of another cluster")]
    WrongKey,
    /// The user's key has been rotated.
    #[error(
        "this recovery key was replaced by the key {0}, which has newer backups; pass that, or name an old snapshot with --snapshot"
    )]
    ReplacedKey(String),
    /// The user's target has no repository.
    #[error("the target has no repository {REPOSITORY}; pass the target of cluster(backup = …) itself ({0})")]
    NoRepository(String),
    /// The repository is empty.
    #[error("the repository has no snapshot")]
    NoSnapshots,
    /// The repository lacks the snapshot.
    #[error("snapshot {wanted} not found; the newest ones are {}", newest.join(", "))]
    UnknownSnapshot {
        /// The ID that was asked for.
        wanted: String,
        /// The IDs of the newest snapshots.
        newest: Vec<String>,
    },
    /// The package was already corrupt when it was backed up.
    #[error("package {0} does not match its hash; check the servers' disks")]
    CorruptPackage(String),
    /// A test restore would fill the disk that the Raft log is on. The value is the space that it needs, in bytes.
    #[error("the leader needs {} MiB of free disk space for it", .0 >> 20)]
    NoSpace(u64),
}

/// A directory that is deleted on drop. Its name is fixed, so that crashes leave at most one behind.
struct Scratch(PathBuf);

impl Scratch {
    /// Deletes what is at `path`. The directory is not created.
    fn clear(path: PathBuf) -> Self {
        remove(&path);
        Self(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

fn remove(directory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, directory = %directory.display(), "cannot remove a directory");
    }
}

/// Runs file operations off the async threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ClusterBackupError> + Send + 'static,
) -> Result<T, ClusterBackupError> {
    icefield_raft::blocking(work).await.map_err(io::Error::other)?
}
