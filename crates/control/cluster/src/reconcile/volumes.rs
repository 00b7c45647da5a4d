//! Compares the nodes' reports of their disks with the records of volumes.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{OrphanReason, StateVersion, StoredVolume, VolumeFault, VolumeInventory, VolumeOwner};
use icefield_plan::{Epoch, Preparation, VolumeId};
use icefield_spec::{Name, Timestamp};

use super::controllers::Pass;
use crate::observe::Observations;
use crate::state::{Usage, VolumeRecord, VolumeStep, VolumeUpdate};
use crate::{Command, State};

/// The maximum number of updates in one command.
const MAX_UPDATES: usize = 500;

/// Diffs the volume records against the nodes' reports, whenever either has changed.
#[derive(Debug, Default)]
pub(super) struct VolumeSync {
    /// The basis of the state and the revision of the reports that were last found to agree.
    last_synced: Option<(StateVersion, u64)>,
}

/// Returns the command that records what nodes report, if anything differs.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    pass.memory.volumes.compare(pass.state, pass.seen, pass.now)
}

impl VolumeSync {
    fn compare(&mut self, state: &State, seen: &Observations, now: Timestamp) -> Option<Command> {
        if self.is_done(state, seen) {
            return None;
        }
        let mut updates = updates(state, seen, now);
        if updates.is_empty() {
            self.last_synced = Some((state.basis, seen.inventory_revision()));
        }
        updates.retain(|update| unsolicited_by(state, update).is_none_or(|node| seen.may_record_volumes(node, now)));
        updates.truncate(MAX_UPDATES);
        if updates.is_empty() {
            return None;
        }
        Some(Command::Volume { at: now, step: VolumeStep::Sync { seen: state.version, updates } })
    }

    /// Returns true if the state is in sync with all node reports.
    pub(super) fn is_done(&self, state: &State, seen: &Observations) -> bool {
        self.last_synced == Some((state.basis, seen.inventory_revision()))
    }
}

/// Returns the node of an unsolicited update. Such updates count against the node's rate limit.
pub(super) fn unsolicited_by<'a>(state: &State, update: &'a VolumeUpdate) -> Option<&'a Name> {
    let VolumeUpdate::Put(owner, record) = update else { return None };
    let before = state.volumes.of(owner).iter().find(|before| before.id == record.id && before.node == record.node);
    let is_prepared = before.is_some_and(|before| before.preparation.is_some()) && record.preparation.is_none();
    (!is_prepared).then_some(&record.node)
}

fn updates(state: &State, seen: &Observations, now: Timestamp) -> Vec<VolumeUpdate> {
    let mut updates = Vec::new();
    let mut recorded: BTreeMap<&Name, BTreeSet<VolumeId>> = BTreeMap::new();
    let mut owners: BTreeMap<VolumeId, &VolumeOwner> = BTreeMap::new();
    for (owner, record) in state.volumes.iter() {
        recorded.entry(&record.node).or_default().insert(record.id);
        owners.insert(record.id, owner);
        updates.extend(update(state, seen, owner, record, now));
    }
    for (node, inventory) in seen.inventories().filter(|(node, _)| is_member(state, node)) {
        let known = recorded.remove(node).unwrap_or_default();
        let unknown = inventory.volumes.iter().filter(|(id, _)| !known.contains(id));
        // A node could make up new IDs for ever.
        for (id, stored) in unknown.take(VolumeInventory::MAX.saturating_sub(known.len())) {
            let Some(metadata) = &stored.metadata else { continue };
            let owner = owners.get(id).copied().unwrap_or(&metadata.owner);
            let is_arriving = state.move_of(owner).filter(|running| running.to == *node).is_some_and(|running| {
                running.epochs.get(id).is_some_and(|epoch| *epoch == metadata.epoch || running.standby.is_some())
            });
            let is_restoring = state.backups.restores.values().any(|restore| restore.snapshots.contains_key(id));
            if !is_arriving && !is_restoring {
                let found = VolumeRecord::new(*id, node.clone(), metadata.epoch, metadata.key.clone(), Usage::Removing);
                let mut found = orphaned(state, owner, found, now);
                if metadata.is_set_aside {
                    found.usage = Usage::Orphaned { since: now, reason: OrphanReason::FailedOver };
                }
                updates.push(VolumeUpdate::Put(owner.clone(), found));
            }
        }
    }
    updates
}

/// Returns the update that brings a copy's record in line with its node's report.
fn update(
    state: &State,
    seen: &Observations,
    owner: &VolumeOwner,
    record: &VolumeRecord,
    now: Timestamp,
) -> Option<VolumeUpdate> {
    let forget = || VolumeUpdate::Forget(owner.clone(), record.clone());
    if !is_member(state, &record.node) {
        // There is no agent to delete it.
        return (record.usage == Usage::Removing).then(forget);
    }
    let stored = seen.inventory(&record.node)?.volumes.get(&record.id);
    // A restored backup may be about to delete a copy that has been replaced by the current one since.
    if record.usage == Usage::Removing && stored.and_then(StoredVolume::epoch) <= Some(record.epoch) {
        return stored.is_none().then(forget);
    }
    let mut next = record.clone();
    if let Some(epoch) = stored.and_then(StoredVolume::epoch).filter(|epoch| *epoch >= record.epoch) {
        next.epoch = epoch;
        next.preparation = None;
    }
    next.fault = match VolumeFault::of(&next.planned(), stored) {
        Some(VolumeFault::SentTo(_)) if state.move_of(owner).is_some() || !record.is_current() => None,
        // Nothing will create it any more.
        None if next.preparation == Some(Preparation::Create) && !record.is_current() => Some(VolumeFault::Missing),
        fault => fault,
    };
    let was_used_since_backup = next.epoch > record.epoch && !record.is_current();
    if was_used_since_backup || record.is_unrecorded() && is_outdated(state, owner, record) {
        next = orphaned(state, owner, next, now);
    }
    (next != *record).then(|| VolumeUpdate::Put(owner.clone(), next))
}

/// Orphans a copy that the state has had no record of. It needs an operator's decision unless a newer copy is known.
fn orphaned(state: &State, owner: &VolumeOwner, found: VolumeRecord, now: Timestamp) -> VolumeRecord {
    let reason = if is_outdated(state, owner, &found) {
        OrphanReason::Outdated
    } else if found.epoch == Epoch::FIRST && state.backups.abandoned.contains(&found.id) {
        OrphanReason::RestoreAborted
    } else {
        OrphanReason::Unrecorded
    };
    VolumeRecord { usage: Usage::Orphaned { since: now, reason }, ..found }
}

fn is_outdated(state: &State, owner: &VolumeOwner, copy: &VolumeRecord) -> bool {
    state.volumes.of(owner).iter().any(|other| other.id == copy.id && other.epoch > copy.epoch)
}

fn is_member(state: &State, node: &Name) -> bool {
    state.nodes.get(node).is_some_and(|record| !record.removed)
}
