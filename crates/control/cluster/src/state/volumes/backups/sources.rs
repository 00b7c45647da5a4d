//! Decides which volumes a restore writes, and from which snapshots.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use icefield_api::{
    BackupCause, BackupFailure, BackupKind, BackupSnapshot, CaptureMethod, RestoreRequest, VolumeOwner, WalReport,
};
use icefield_plan::{RecoveryTarget, RepositoryId};
use icefield_spec::{BackupPolicy, Dump, Name, ReplicaIndex, Timestamp};
use serde::{Deserialize, Serialize};

use super::{BackupRecord, BackupSubject, RestorePlan, VolumeToRestore, target_node};
use crate::State;
use crate::state::BackupRejection;
use crate::state::volumes::attach::declared_unit;
use crate::state::volumes::groups::shared_by;

/// The snapshot that a volume gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChosenSnapshot {
    pub(crate) repository: RepositoryId,
    pub(crate) snapshot: BackupSnapshot,
    /// The commands that load it, if it needs loading.
    pub(crate) dump: Option<Dump>,
}

impl State {
    /// Returns the keys of the volumes that the spec declares for `owner`.
    pub(super) fn declared_keys(&self, owner: &VolumeOwner) -> Vec<Name> {
        let Some(spec) = self.spec.as_deref() else { return Vec::new() };
        if owner.shared {
            let is_used = spec.units().any(|(user, unit)| shared_by(user, unit).any(|volume| volume == *owner));
            return Name::new(owner.service.name()).into_iter().filter(|_| is_used).collect();
        }
        if owner.replica().is_some_and(|replica| !self.keeps_volumes(&replica)) {
            return Vec::new();
        }
        declared_unit(spec, owner).into_iter().flat_map(|unit| unit.own_volumes().cloned()).collect()
    }

    fn declared_policy(&self, owner: &VolumeOwner, key: &Name) -> Option<&BackupPolicy> {
        owner.replica()?;
        self.spec.as_ref()?.declared_backup(&owner.service, key)
    }

    /// Returns the owners that a restore of `named` is about: itself, or each replica of a service.
    ///
    /// # Errors
    /// None has a declared volume, or it is one of several replicas with the same data.
    pub(crate) fn owners_to_restore(&self, named: &VolumeOwner) -> Result<Vec<VolumeOwner>, BackupRejection> {
        let mut owners = vec![named.clone()];
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(&named.service));
        if let Some((service, record)) = declared.zip(self.services.get(&named.service)).filter(|_| !named.shared) {
            if service.daemon {
                return Err(BackupRejection::Daemon { owner: named.clone() });
            }
            if named.index.is_none() {
                let indexes = record.own(if service.is_asleep() { 1 } else { service.replicas }).into_iter();
                owners = indexes.map(|index| VolumeOwner { index: Some(index), ..named.clone() }).collect();
            } else if service.replicas > 1 && service.unit.store.is_some() {
                return Err(BackupRejection::Replicated { owner: named.clone() });
            }
        }
        owners.retain(|owner| !self.declared_keys(owner).is_empty());
        if owners.is_empty() { Err(BackupRejection::Undeclared { owner: named.clone() }) } else { Ok(owners) }
    }

    /// Returns the keys of those volumes of `owner` that have backups in `from`, each with the volume that was backed up.
    pub(crate) fn restore_sources(
        &self,
        owner: &VolumeOwner,
        from: &VolumeOwner,
        request: &RestoreRequest,
    ) -> Vec<(Name, BackupSubject)> {
        let keys = self.declared_keys(owner);
        let has_named = |record: &BackupRecord| record.snapshots().any(|(_, snapshot)| is_named(request, snapshot));
        let source = |key: &Name| {
            let is_replicated = self.store_of(owner).is_some();
            let index = from.index.or(owner.index.filter(|_| !is_replicated)).unwrap_or(ReplicaIndex::MIN);
            let mut candidates = self.backups.of(&VolumeOwner { index: Some(index), ..from.clone() });
            candidates.retain(|(_, record)| !record.repositories.is_empty());
            let source_keys: BTreeSet<&Name> = candidates.iter().map(|(subject, _)| &subject.key).collect();
            // Between two owners with one volume each, the keys need not match.
            if from.overlaps(owner) || keys.len() > 1 || source_keys.len() > 1 {
                candidates.retain(|(subject, _)| subject.key == *key);
            }
            // There are two if the service has become a store, or has been one.
            let rank = |record: &BackupRecord| (has_named(record), record.latest().map(|(_, snapshot)| snapshot.time));
            let (subject, _) = candidates.into_iter().max_by_key(|(_, record)| rank(record))?;
            Some((key.clone(), subject.clone()))
        };
        keys.iter().filter_map(source).collect()
    }

    /// Returns a snapshot for each volume of `plan`: the newest up to its point in time, or the one that is closest to the named one.
    ///
    /// # Errors
    /// One is missing, on an unavailable node, or cannot be loaded. Older data is never chosen in its place.
    pub(crate) fn choose_snapshots(&self, plan: &RestorePlan) -> Result<Vec<ChosenSnapshot>, BackupFailure> {
        let mut named = None;
        if let Some(prefix) = &plan.request.snapshot {
            let records = plan.volumes.iter().filter_map(|volume| self.backups.records.get(&volume.source));
            let all = records.flat_map(|record| record.snapshots()).map(|(_, snapshot)| snapshot);
            let mut matching = all.filter(|snapshot| is_named(&plan.request, snapshot));
            let first = matching.next().ok_or_else(|| no_snapshot(format!("no snapshot's ID begins with {prefix}")))?;
            if matching.any(|other| other.id != first.id) {
                return Err(no_snapshot(format!("the IDs of several snapshots begin with {prefix}")));
            }
            named = Some(first);
        }
        plan.volumes.iter().map(|volume| self.choose_snapshot(plan, volume, named)).collect()
    }

    /// Returns the snapshots for `plan` if no listing could find better ones: it has the full ID of a known snapshot, and each volume has
    /// one of that instant.
    pub(super) fn pinned_snapshots(&self, plan: &RestorePlan) -> Option<Vec<ChosenSnapshot>> {
        let id = plan.request.snapshot.as_deref()?;
        let chosen = self.choose_snapshots(plan).ok()?;
        let time = chosen.iter().find(|one| one.snapshot.id.as_str() == id)?.snapshot.time;
        chosen.iter().all(|one| one.snapshot.time == time).then_some(chosen)
    }

    /// Returns the times at which all volumes that are captured together with `source` have a snapshot: a database needs its log from the
    /// same instant. It is empty if there are none, or if the user has named a snapshot of one of these volumes.
    fn common_instants(&self, plan: &RestorePlan, source: &BackupSubject) -> BTreeSet<Timestamp> {
        let capture_schedule = |subject: &BackupSubject| {
            let record = self.backups.records.get(subject)?;
            let is_dump = matches!(record.latest()?.1.method, CaptureMethod::Dump | CaptureMethod::Tar);
            (!is_dump).then_some(record.active.as_ref().map(|active| &active.policy.schedule))
        };
        let Some(schedule) = capture_schedule(source) else { return BTreeSet::new() };
        let sources = plan.volumes.iter().map(|volume| &volume.source);
        let siblings = sources.filter(|other| other.owner == source.owner && capture_schedule(other) == Some(schedule));
        let records: Vec<_> = siblings.filter_map(|sibling| self.backups.records.get(sibling)).collect();
        if records.iter().flat_map(|record| record.snapshots()).any(|(_, snapshot)| is_named(&plan.request, snapshot)) {
            return BTreeSet::new();
        }
        let times = records.iter().map(|record| {
            record.own_repositories().flat_map(|one| &one.snapshots).map(|one| one.time).collect::<BTreeSet<_>>()
        });
        times.reduce(|common, times| &common & &times).unwrap_or_default()
    }

    fn choose_snapshot(
        &self,
        plan: &RestorePlan,
        VolumeToRestore { owner, key, source, .. }: &VolumeToRestore,
        named: Option<&BackupSnapshot>,
    ) -> Result<ChosenSnapshot, BackupFailure> {
        let instants = self.common_instants(plan, source);
        let snapshots = self.backups.records.get(source).into_iter().flat_map(|record| record.snapshots());
        let candidates = snapshots.filter(|(_, one)| instants.is_empty() || instants.contains(&one.time));
        let time = plan.request.at.and_then(|at| if let RecoveryTarget::Time(time) = at { Some(time) } else { None });
        let found = match named {
            Some(named) => {
                candidates.min_by_key(|(_, one)| (one.id != named.id, one.time.millis().abs_diff(named.time.millis())))
            }
            None => candidates.filter(|(repository, _)| !repository.superseded).max_by_key(|(_, one)| {
                // If all are too new, the oldest explains that.
                if time.is_none_or(|time| complete_at(one) <= time) {
                    (Some(one.time), None)
                } else {
                    (None, Some(Reverse(one.time)))
                }
            }),
        };
        let (repository, snapshot) = found.ok_or_else(|| no_snapshot(format!("{source} has no snapshot")))?;
        let id = snapshot.id.short();
        time.map_or(Ok(()), |time| self.check_range(source, snapshot, time))?;
        if let Some(node) = target_node(&repository.target).filter(|node| !self.is_available(node)) {
            let copy = self.outdated_copy_hint(owner).map(|hint| format!("; {hint}")).unwrap_or_default();
            let detail =
                format!("snapshot {id} is on {node}; bring that node back, or name another with --snapshot{copy}");
            return Err(BackupFailure::new(BackupCause::Unreachable, detail));
        }
        let mut dump = None;
        if snapshot.method == CaptureMethod::Dump {
            let declared = self.declared_policy(owner, key).and_then(|policy| policy.dump.as_ref());
            dump = declared.filter(|dump| dump.needs_loading()).or(repository.dump.as_ref()).cloned();
            if dump.is_none() || owner.replica().is_none() {
                let detail = format!("snapshot {id} is a dump, which only a service with `dump(restore = …)` can load");
                return Err(BackupFailure::new(BackupCause::Other, detail));
            }
        }
        Ok(ChosenSnapshot { repository: repository.id, snapshot: snapshot.clone(), dump })
    }

    /// Fails if `snapshot` is known not to lead to `time`. The node checks the WAL again before it downloads anything.
    fn check_range(
        &self,
        source: &BackupSubject,
        snapshot: &BackupSnapshot,
        time: Timestamp,
    ) -> Result<(), BackupFailure> {
        if time < complete_at(snapshot) {
            let detail = format!("it is before snapshot {} of {}", snapshot.id.short(), complete_at(snapshot).utc());
            return Err(BackupFailure::new(BackupCause::OutOfRange, detail));
        }
        let listing = self.backups.records.get(source).and_then(|record| record.outcomes.get(&BackupKind::List));
        let is_settled =
            listing.is_some_and(|listing| listing.failure.is_none() && listing.at - time > WalReport::MAX_LAG);
        snapshot
            .wal
            .filter(|wal| is_settled && wal.until <= Some(time))
            .map_or(Ok(()), |wal| Err(wal.missed(&snapshot.id)))
    }
}

/// Returns the time after which a snapshot has no writes.
fn complete_at(snapshot: &BackupSnapshot) -> Timestamp {
    snapshot.wal.map_or(snapshot.time, |wal| wal.from)
}

fn is_named(request: &RestoreRequest, snapshot: &BackupSnapshot) -> bool {
    request.snapshot.as_ref().is_some_and(|prefix| snapshot.id.as_str().starts_with(prefix))
}

fn no_snapshot(detail: String) -> BackupFailure {
    BackupFailure::new(BackupCause::SnapshotMissing, detail)
}
