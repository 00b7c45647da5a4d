//! Point-in-time recovery of PostgreSQL. The other half is `postgres.sh` in the library of modules, and these files connect the two:
//!
//! | File | Writer | Meaning |
//! |---|---|---|
//! | `wal/LINEAGE-NAME@TIME` in the volume | replica | a file to archive, with the time of its last commit, if it has one |
//! | `wal/unclaimed` | replica | until the agent deletes it, there is no archive, and the replica keeps no files |
//! | `wal/dropped` | replica | touched when a file was dropped, so as not to fill the disk |
//! | `LABEL: lineage N` in `backup_label` | replica | the lineage of a base backup |
//! | `replay/` and `recovery.signal` in a restored base backup | agent | the files to replay, and in `target` the timeline and the time |

mod archiver;
mod replay;

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use icefield_api::{BackupFailure, BackupSnapshot, WalRange};
use icefield_fs::untrusted::Handle;
use icefield_restic::WalFile;
use icefield_runtime::time::unix_time;

pub(super) use self::archiver::archive;
pub(super) use self::replay::Replay;
use super::connection::RepositoryConnection;

/// Returns the beginning of the range of the base backup that has just been written to `data`.
pub(super) fn range_of(data: &Path) -> io::Result<WalRange> {
    let root = Handle::open(data)?;
    let mut label = String::new();
    root.child("backup_label".as_ref())?.read()?.take(4096).read_to_string(&mut label)?;
    let lineage = label.lines().find_map(|line| line.strip_prefix("LABEL: lineage ")).unwrap_or_default();
    let directory = root.child("pg_wal".as_ref())?;
    let names = fs::read_dir(directory.proc_path())?.flatten().map(|entry| entry.file_name());
    match names.filter_map(|name| WalFile::parse(&format!("{lineage}-{}", name.to_str()?))).max() {
        Some(WalFile::Segment(base)) => Ok(WalRange { base, from: unix_time(), until: None }),
        _ => Err(io::Error::other("it has no lineage, or no WAL")),
    }
}

/// Sets the ends of the ranges of those `snapshots` that are base backups.
pub(super) async fn complete_ranges(
    connection: &RepositoryConnection,
    snapshots: &mut [BackupSnapshot],
) -> Result<(), BackupFailure> {
    let ranges = Vec::from_iter(snapshots.iter_mut().filter_map(|snapshot| snapshot.wal.as_mut()));
    if ranges.is_empty() {
        return Ok(());
    }
    let archive = connection.wal().await?;
    let files = archive.list().await?;
    // Most chains have the same end.
    let mut previous = (None, None);
    for range in ranges {
        let chain = archive.chain(&files, range.base).await?;
        if previous.0.as_ref() != chain.segments.last() {
            previous = (chain.segments.last().copied(), archive.last_commit(&chain).await?);
        }
        range.until = previous.1.filter(|until| *until > range.from);
    }
    Ok(())
}
