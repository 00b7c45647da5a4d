//! The restic repositories. A snapshot's content is the number of the writes to its volume.

use std::collections::BTreeMap;

use icefield_api::{BackupSnapshot, CaptureMethod};
use icefield_plan::{RepositoryId, SnapshotId, VolumeId};
use icefield_spec::Timestamp;

#[derive(Debug, Default)]
pub(crate) struct Repositories {
    snapshots: BTreeMap<RepositoryId, Vec<BackupSnapshot>>,
    contents: BTreeMap<SnapshotId, u64>,
}

impl Repositories {
    pub(crate) fn save(&mut self, repository: RepositoryId, volume: VolumeId, content: u64, now: u64) {
        let id: SnapshotId = format!("{:064x}", self.contents.len()).parse().expect("a snapshot ID");
        self.contents.insert(id.clone(), content);
        let snapshot = BackupSnapshot {
            id,
            time: Timestamp::from_millis(now),
            volume,
            method: CaptureMethod::Copy,
            size: None,
            wal: None,
        };
        self.snapshots.entry(repository).or_default().insert(0, snapshot);
    }

    pub(crate) fn list(&self, repository: RepositoryId) -> Vec<BackupSnapshot> {
        self.snapshots.get(&repository).cloned().unwrap_or_default()
    }

    pub(crate) fn content(&self, snapshot: &SnapshotId) -> u64 {
        self.contents[snapshot]
    }
}
