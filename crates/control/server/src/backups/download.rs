use std::path::Path;
use std::{fs, io};

use icefield_cache::Packages;
use icefield_raft::{Disk, RestoreError};
use icefield_restic::{Location, Repository, ResticErrorKind, Snapshot};
use icefield_secrets::RecoveryKey;

use super::{ClusterBackupError, PACKAGES, REPOSITORY, STATE, Scratch, blocking};

/// The maximum number of snapshots that an error lists.
const MAX_LISTED: usize = 5;

/// A backup whose packages are in a server's directory.
#[derive(Debug)]
pub struct DownloadedBackup {
    /// The snapshot that was read.
    pub snapshot: Snapshot,
    /// The state, for [`crate::restore()`].
    pub state: Vec<u8>,
    /// The packages that were left out because they do not match their hash.
    pub corrupt_packages: Vec<String>,
}

/// Reads a snapshot of the control plane, by default the newest, into the unused directory of a server. `target` is in restic's notation,
/// and its credentials come from the environment. Nothing is written to the target.
///
/// # Errors
/// The directory is in use or cannot be written, the key is wrong, or the snapshot cannot be read.
pub async fn download_backup(
    target: &str,
    key: &RecoveryKey,
    snapshot: Option<&str>,
    disk: &dyn Disk,
) -> Result<DownloadedBackup, ClusterBackupError> {
    let data = disk.path("");
    if icefield_raft::is_used(disk) {
        return Err(RestoreError::NotEmpty { path: data }.into());
    }
    let data = std::path::absolute(data)?;
    let scratch = Scratch::clear(data.join("restic.tmp"));
    let open = |name: &str| {
        Repository::new(
            Location::inherited(&format!("{}/{name}", target.trim_end_matches('/'))),
            key.password(name),
            &scratch.0,
        )
    };
    // A key does not tell whether it is the first.
    let mut result = download(&open(REPOSITORY), snapshot, &data).await;
    if matches!(&result, Err(ClusterBackupError::Restic(error)) if matches!(error.kind, ResticErrorKind::WrongKey | ResticErrorKind::Missing))
    {
        result = match download(&open(&format!("{REPOSITORY}-{}", key.id())), snapshot, &data).await {
            Err(ClusterBackupError::Restic(error)) if error.kind == ResticErrorKind::Missing => result,
            other => other,
        };
    }
    // Unlike in a running cluster, the likely cause of these two is the command line.
    result.map_err(|error| match error {
        ClusterBackupError::Restic(error) if error.kind == ResticErrorKind::WrongKey => ClusterBackupError::WrongKey,
        ClusterBackupError::Restic(error) if error.kind == ResticErrorKind::Missing => {
            ClusterBackupError::NoRepository(error.detail)
        }
        other => other,
    })
}

pub(super) async fn download(
    repository: &Repository,
    wanted: Option<&str>,
    data: &Path,
) -> Result<DownloadedBackup, ClusterBackupError> {
    let snapshot = choose(&repository.snapshots().await?, wanted)?.clone();
    let files = Scratch::clear(data.join("download.tmp"));
    fs::create_dir_all(&files.0)?;
    repository.restore(&snapshot.id, &files.0).await?;
    let store = data.join(PACKAGES);
    blocking(move || {
        let corrupt_packages = Packages::open(store).map_err(io::Error::other)?.import_from(&files.0.join(PACKAGES))?;
        Ok(DownloadedBackup { snapshot, state: fs::read(files.0.join(STATE))?, corrupt_packages })
    })
    .await
}

/// Picks one of `snapshots`, which are oldest first.
fn choose<'a>(snapshots: &'a [Snapshot], wanted: Option<&str>) -> Result<&'a Snapshot, ClusterBackupError> {
    let newest = snapshots.last().ok_or(ClusterBackupError::NoSnapshots)?;
    let Some(wanted) = wanted else {
        let successor = newest.tags.iter().find_map(|tag| tag.strip_prefix(super::REPLACED_BY));
        return successor.map_or(Ok(newest), |key| Err(ClusterBackupError::ReplacedKey(key.into())));
    };
    snapshots.iter().rfind(|snapshot| snapshot.id.starts_with(wanted)).ok_or_else(|| {
        let newest = snapshots.iter().rev().take(MAX_LISTED).map(|snapshot| format!("{:.8}", snapshot.id)).collect();
        ClusterBackupError::UnknownSnapshot { wanted: wanted.into(), newest }
    })
}
