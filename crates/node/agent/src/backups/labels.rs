//! The metadata of a volume's snapshot. It is all in the repository, so it survives the cluster.

use std::fs::Metadata;
use std::io;
use std::path::Path;

use icefield_api::{BackupSnapshot, CaptureMethod, WalRange};
use icefield_fs::untrusted::Handle;
use icefield_plan::{BackupTask, VolumeId};
use icefield_restic::{Labels, Snapshot, WalFile};
use icefield_spec::{Bytes, Timestamp};

/// The number and the size of the regular files in a tree. Each hard link counts.
///
/// A snapshot is tagged with them before it is written. So a restore detects one that lacks files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct FileTotals {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

impl FileTotals {
    pub(super) fn measure(directory: &Path) -> io::Result<Self> {
        let mut totals = Self::default();
        for entry in Handle::open(directory)?.walk()? {
            totals.add(entry?.1.metadata());
        }
        Ok(totals)
    }

    pub(super) fn add(&mut self, file: &Metadata) {
        if file.is_file() {
            self.files += 1;
            self.bytes = self.bytes.saturating_add(file.len());
        }
    }

    /// Reads them from a snapshot's tags.
    pub(super) fn of(snapshot: &Snapshot) -> Option<Self> {
        Some(Self { files: tag(snapshot, "files")?.parse().ok()?, bytes: tag(snapshot, "bytes")?.parse().ok()? })
    }
}

/// Returns the labels of a new snapshot. Its host is the volume.
pub(super) fn labels(
    task: &BackupTask,
    volume: VolumeId,
    method: CaptureMethod,
    time: Timestamp,
    totals: FileTotals,
    wal: Option<WalRange>,
) -> Labels {
    let mut tags = vec![
        format!("owner={}", task.owner),
        format!("key={}", task.key),
        format!("method={method}"),
        format!("files={}", totals.files),
        format!("bytes={}", totals.bytes),
    ];
    tags.extend(wal.map(|wal| format!("wal={} {}", WalFile::Segment(wal.base), wal.from.millis())));
    Labels { host: volume.to_string(), time, tags }
}

/// Returns the snapshots that have Icefield's labels, newest first.
pub(super) fn list(oldest_first: &[Snapshot]) -> Vec<BackupSnapshot> {
    let describe = |snapshot: &Snapshot| {
        Some(BackupSnapshot {
            id: snapshot.id.parse().ok()?,
            time: snapshot.time,
            volume: snapshot.host.parse().ok()?,
            method: serde_json::from_value(tag(snapshot, "method")?.into()).ok()?,
            size: FileTotals::of(snapshot).map(|totals| Bytes::new(totals.bytes)),
            wal: wal_range(snapshot),
        })
    };
    oldest_first.iter().rev().filter_map(describe).take(BackupSnapshot::MAX).collect()
}

/// Returns the beginning of the range that a base backup can restore.
pub(super) fn wal_range(snapshot: &Snapshot) -> Option<WalRange> {
    let (file, from) = tag(snapshot, "wal")?.split_once(' ')?;
    let WalFile::Segment(base) = WalFile::parse(file)? else { return None };
    Some(WalRange { base, from: Timestamp::from_millis(from.parse().ok()?), until: None })
}

fn tag<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}
