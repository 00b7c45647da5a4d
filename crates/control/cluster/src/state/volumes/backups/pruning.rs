//! Limits the records of deleted volumes. A forgotten repository stays readable: its password derives from its ID and the recovery key.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use icefield_api::{BackupKind, VolumeOwner};
use icefield_spec::Timestamp;

use super::{BackupSubject, RepositoryRecord};
use crate::State;
use crate::state::BackupEvent;

/// The maximum number of deleted volumes whose backups are remembered.
const MAX_DELETED_VOLUMES: usize = 500;

impl State {
    /// Forgets the backups of deleted volumes beyond the limit, with an event for each repository.
    pub(super) fn prune_backup_records(&mut self, at: Timestamp) {
        for subject in self.excess_backup_records() {
            let Some(record) = self.backups.records.remove(&subject) else { continue };
            for RepositoryRecord { id, target, .. } in &record.repositories {
                let key = subject.key.clone();
                let event = BackupEvent::RepositoryForgotten { key, id: *id, target: target.to_string() };
                self.log_backup(at, &subject.owner, event);
            }
        }
    }

    /// Chooses from the team that has the most, so that a busy team pushes out only its own: its branches first, and the oldest first.
    fn excess_backup_records(&self) -> Vec<BackupSubject> {
        let mut teams = BTreeMap::<_, Vec<_>>::new();
        for (subject, record) in &self.backups.records {
            if record.active.is_some() || self.has_copy_of(subject) || self.reads_backups_of(subject) {
                continue;
            }
            let namespace = subject.owner.service.namespace();
            let team = namespace.map(|namespace| self.team_of(namespace));
            let is_branch = team != namespace;
            teams.entry(team).or_default().push((is_branch, Reverse(record.succeeded), subject));
        }
        let mut ranked = Vec::new();
        for mut records in teams.into_values() {
            records.sort_unstable();
            ranked.extend(records.into_iter().enumerate());
        }
        ranked.sort_unstable();
        ranked.into_iter().skip(MAX_DELETED_VOLUMES).map(|(_, (_, _, subject))| subject.clone()).collect()
    }

    /// Returns true if the volume exists, even as an orphan: removing services by mistake must not cost their backups.
    fn has_copy_of(&self, BackupSubject { owner, key }: &BackupSubject) -> bool {
        let has_key = |holder: &VolumeOwner| self.volumes.of(holder).iter().any(|volume| volume.key == *key);
        has_key(owner) || self.volumes.owners_in(&owner.service).any(|other| other.overlaps(owner) && has_key(other))
    }

    fn reads_backups_of(&self, subject: &BackupSubject) -> bool {
        let is_requested = |kind| self.backups.requests.contains(&(subject.clone(), kind));
        let mut restored = self.backups.restores.values().flat_map(|restore| &restore.plan.volumes);
        restored.any(|volume| volume.source == *subject)
            || self.backups.tasks.values().any(|task| task.subject == *subject)
            || is_requested(BackupKind::List)
            || is_requested(BackupKind::Verify)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_plan::{Epoch, RepositoryId, VolumeId};
    use icefield_spec::{BackupTarget, Name};

    use super::*;
    use crate::state::{BackupRecord, Usage, VolumeRecord};

    #[test]
    fn the_oldest_branch_of_the_busiest_team_is_forgotten_with_an_event() {
        let name = |text: &str| Name::new(text).unwrap();
        let subject =
            |namespace: &str| BackupSubject::new(&format!("{namespace}/db/0").parse().unwrap(), &name("data"));
        let mut state = State::default();
        let branches = (0..=MAX_DELETED_VOLUMES).map(|number| format!("shop-b{number}"));
        for (millis, namespace) in (0_u64..).zip(["blog-old", "shop"].map(String::from).into_iter().chain(branches)) {
            let target = BackupTarget::Directory { path: "/a".into() };
            let record = BackupRecord {
                repositories: vec![RepositoryRecord::new(RepositoryId::derive(&millis), target, None)],
                succeeded: Some(Timestamp::from_millis(millis)),
                ..BackupRecord::default()
            };
            state.owners.insert(name(&namespace), name(&namespace[..4]));
            state.backups.records.insert(subject(&namespace), Arc::new(record));
        }
        state.backups.requests.insert((subject("shop-b0"), BackupKind::List));
        let orphan = Usage::Orphaned { since: Timestamp::EPOCH, reason: icefield_api::OrphanReason::Undeclared };
        let orphan = VolumeRecord::new(VolumeId::derive(&1), name("n1"), Epoch::FIRST, name("data"), orphan);
        state.volumes.edit(&subject("shop-b1").owner, |records| records.push(orphan));

        state.prune_backup_records(Timestamp::from_millis(1_000));
        assert!(!state.backups.records.contains_key(&subject("shop-b2")));
        assert_eq!(state.backups.records.len(), MAX_DELETED_VOLUMES + 2, "one is being read, and one has a copy");
        assert_eq!(state.events_after(0).len(), 1);
    }
}
