//! Copies the policies to the records of the volumes that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::VolumeOwner;
use icefield_spec::{BackupPolicy, Millis, Name, ServiceName, Spec, Timestamp};

use super::record::FIRST_BACKUP_DELAY;
use super::{ActivePolicy, BackupSubject, RepositoryRecord};
use crate::State;
use crate::state::VolumeRecord;

impl State {
    /// Updates the policies of the volumes of `services`, and of all shared volumes.
    pub(in crate::state::volumes) fn update_backup_policies(
        &mut self,
        services: &BTreeSet<ServiceName>,
        at: Timestamp,
    ) {
        let Some(spec) = self.spec.clone() else { return };
        // Shared volumes sort last.
        let shared = self.backups.records.keys().rev().take_while(|subject| subject.owner.shared);
        let mut policies: BTreeMap<BackupSubject, Option<&BackupPolicy>> =
            shared.map(|subject| (subject.clone(), None)).collect();
        for service in services {
            let all = VolumeOwner { shared: false, service: service.clone(), index: None };
            policies.extend(self.backups.of(&all).into_iter().map(|(subject, _)| (subject.clone(), None)));
            for (key, policy) in spec.own_backups(service) {
                for (owner, _) in self.backed_up_volumes(&BackupSubject::new(&all, key)) {
                    policies.insert(
                        BackupSubject::new(if spec.store(service).is_some() { &all } else { owner }, key),
                        Some(policy),
                    );
                }
            }
        }
        if self.volumes.shared_owners().next().is_some() {
            for (user, name, policy) in spec.shared_backups() {
                let owner = VolumeOwner::shared(user, name);
                if self.volumes.pin(&owner).is_some() {
                    policies.insert(BackupSubject::new(&owner, name), Some(policy));
                }
            }
        }
        for (subject, policy) in policies {
            match policy {
                Some(policy) => self.set_backup_policy(&spec, subject, policy, at),
                None => self.clear_backup_policy(&subject),
            }
        }
    }

    fn set_backup_policy(&mut self, spec: &Spec, subject: BackupSubject, policy: &BackupPolicy, at: Timestamp) {
        let target = spec.backup_target(policy);
        let before = self.backups.records.get(&subject).and_then(|record| record.active.as_ref());
        if before.is_some_and(|before| before.policy == *policy && before.target == *target) {
            return;
        }
        let namespace = if policy.target.is_some() { subject.owner.service.namespace() } else { None };
        let secrets_namespace = namespace.and_then(|namespace| Name::new(namespace).ok());
        let active = ActivePolicy {
            policy: policy.clone(),
            target: target.clone(),
            secrets_namespace,
            since: at,
            delay: FIRST_BACKUP_DELAY,
        };
        let record = Arc::make_mut(self.backups.records.entry(subject).or_default());
        for repository in record.repositories.iter_mut().filter(|repository| repository.is_in(&active)) {
            repository.target = target.clone();
        }
        record.failures.clear();
        record.earlier_deadline = record.expected_backup();
        record.active = Some(active);
    }

    fn clear_backup_policy(&mut self, subject: &BackupSubject) {
        let Some(record) = self.backups.records.get(subject) else { return };
        if record.repositories.is_empty() {
            self.backups.records.remove(subject);
        } else if record.active.is_some()
            && let Some(record) = self.backups.record_mut(subject)
        {
            record.active = None;
        }
    }

    /// Schedules a backup within `delay` if `owner` has arrived on the node that stores its backups, which would be lost with the volumes.
    pub(in crate::state::volumes) fn reschedule_colocated_backups(
        &mut self,
        owner: &VolumeOwner,
        node: &Name,
        at: Timestamp,
        delay: Millis,
    ) {
        let stored = self.backups.of(owner).into_iter().filter(|(_, record)| record.has_latest_on(node));
        let subjects = Vec::from_iter(stored.map(|(subject, _)| subject.clone()));
        self.reschedule_backups(&subjects, at, delay);
    }

    /// Schedules an immediate backup of each volume whose latest one is stored on `node`, which leaves the cluster.
    pub(in crate::state) fn replace_backups_on(&mut self, node: &Name, at: Timestamp) {
        let stored = self.backups.records.iter().filter(|(_, record)| record.has_latest_on(node));
        let subjects = Vec::from_iter(stored.map(|(subject, _)| subject.clone()));
        self.reschedule_backups(&subjects, at, Millis::new(0));
    }

    /// Schedules a backup of each volume, so that it gets a repository of the new recovery key.
    pub(in crate::state) fn reschedule_all_backups(&mut self, at: Timestamp) {
        self.reschedule_backups(&Vec::from_iter(self.backups.records.keys().cloned()), at, Millis::new(0));
    }

    fn reschedule_backups(&mut self, subjects: &[BackupSubject], at: Timestamp, delay: Millis) {
        for subject in subjects {
            let Some(record) = self.backups.record_mut(subject) else { continue };
            record.earlier_deadline = record.expected_backup();
            if let Some(active) = &mut record.active {
                active.since = at;
                active.delay = delay;
            }
        }
    }

    /// Gives the backups of `from` to the service `to`, which has taken over its volumes.
    pub(in crate::state::volumes) fn transfer_backups(&mut self, from: &VolumeOwner, to: &ServiceName, at: Timestamp) {
        self.cancel_backup_tasks(at, from, "the service was renamed");
        let subjects: Vec<BackupSubject> =
            self.backups.of(from).into_iter().map(|(subject, _)| subject.clone()).collect();
        for mut subject in subjects {
            let Some(mut record) = self.backups.records.remove(&subject) else { continue };
            subject.owner.service = to.clone();
            if let Some(earlier) = self.backups.records.get(&subject) {
                let superseded =
                    earlier.repositories.iter().map(|one| RepositoryRecord { superseded: true, ..one.clone() });
                Arc::make_mut(&mut record).repositories.splice(..0, superseded);
            }
            self.backups.records.insert(subject, record);
        }
    }

    /// Returns the attached volumes that `subject` stands for: one, or that of each replica.
    pub(crate) fn backed_up_volumes<'a>(
        &'a self,
        subject: &'a BackupSubject,
    ) -> Vec<(&'a VolumeOwner, &'a VolumeRecord)> {
        let BackupSubject { owner, key } = subject;
        let is_single = owner.shared || owner.index.is_some();
        let owners = if is_single { vec![owner] } else { self.volumes.owners_in(&owner.service).collect() };
        let volume = |owner| Some((owner, self.volumes.attached(owner).find(|record| record.key == *key)?));
        owners.into_iter().filter_map(volume).collect()
    }
}
