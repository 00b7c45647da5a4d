use std::collections::BTreeSet;

use icefield_api::BackupKind;
use icefield_spec::Timestamp;

use crate::changed_keys;
use crate::state::{BackupRecords, BackupSubject};

/// The next backup and test restore of each volume, by due time. Only changed records are evaluated again.
#[derive(Debug, Default)]
pub(in crate::reconcile) struct BackupAgenda {
    records: BackupRecords,
    entries: BTreeSet<(Timestamp, (BackupSubject, BackupKind))>,
}

impl BackupAgenda {
    pub(super) fn update(&mut self, records: &BackupRecords) {
        if self.records.ptr_eq(records) {
            return;
        }
        for subject in changed_keys(&self.records, records) {
            for kind in [BackupKind::Backup, BackupKind::Verify] {
                let entry = |records: &BackupRecords| Some((records.get(subject)?.due(kind)?, (subject.clone(), kind)));
                if let Some(outdated) = entry(&self.records) {
                    self.entries.remove(&outdated);
                }
                self.entries.extend(entry(records));
            }
        }
        self.records = records.clone();
    }

    /// Returns the tasks that are due, oldest first. A task stays due while it runs.
    pub(super) fn due(&self, now: Timestamp) -> impl Iterator<Item = &(BackupSubject, BackupKind)> {
        self.entries.iter().take_while(move |(due, _)| *due <= now).map(|(_, task)| task)
    }
}
