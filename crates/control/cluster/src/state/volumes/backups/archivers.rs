//! The volumes whose WAL is archived: each copy of a PostgreSQL, from the start of its first backup. The standbys send the same files as
//! the primary, so a failover loses none.

use icefield_plan::RepositoryId;
use icefield_spec::{DumpFormat, Name};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{BackupSubject, target_node};
use crate::State;

/// A node's permission and duty to archive the WAL of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Archiver {
    pub(crate) node: Name,
    pub(crate) subject: BackupSubject,
    /// The subject's current repository.
    pub(crate) repository: RepositoryId,
    /// The node that stores that.
    pub(crate) holder: Option<Name>,
    /// True if a namespace has declared its target.
    pub(super) is_of_tenant: bool,
}

impl State {
    pub(in crate::state) fn update_archivers(&mut self) {
        let mut archivers = OrdMap::new();
        // A rehearsal of a recovery must not write to the backups of the cluster that still runs.
        for (subject, record) in self.backups.records.iter().filter(|_| !self.is_provisional()) {
            let format = record.active.as_ref().and_then(|active| Some(&active.policy.dump.as_ref()?.format));
            let Some(repository) = record.repositories.last().filter(|_| format == Some(&DumpFormat::Postgres)) else {
                continue;
            };
            for (_, volume) in self.backed_up_volumes(subject) {
                archivers.insert(
                    volume.id,
                    Archiver {
                        node: volume.node.clone(),
                        subject: subject.clone(),
                        repository: repository.id,
                        holder: target_node(&repository.target).cloned(),
                        is_of_tenant: repository.secrets_namespace.is_some(),
                    },
                );
            }
        }
        if archivers != self.backups.archivers {
            self.backups.archivers = archivers;
        }
    }
}
