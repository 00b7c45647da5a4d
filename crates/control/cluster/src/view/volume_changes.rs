use std::collections::BTreeMap;

use icefield_api::{ChangeAction, ChangedObject, PlannedChange, VolumeOwner};
use icefield_plan::VolumeId;
use icefield_spec::{Name, Unit};

use super::stack::change;
use crate::State;
use crate::state::VolumeRecord;

/// Returns what happens to volumes between two states: those that are orphaned, attached again, taken over by another service, or
/// get a name.
pub(super) fn volume_changes(before: &State, after: &State) -> Vec<PlannedChange> {
    let known: BTreeMap<(VolumeId, &Name), (&VolumeOwner, &VolumeRecord)> =
        before.volumes.iter().map(|(owner, record)| ((record.id, &record.node), (owner, record))).collect();
    let mut changes = Vec::new();
    for (owner, record) in after.volumes.iter() {
        let Some((former, old)) = known.get(&(record.id, &record.node)) else { continue };
        let VolumeRecord { key, node, .. } = record;
        let (action, reason) = if let Some(reason) = record.orphan_reason()
            && old.is_attached()
        {
            (ChangeAction::Orphan, format!("its volume {key:?} stays on {node}: {reason}"))
        } else if !record.is_attached() {
            continue;
        } else if *former != owner {
            (ChangeAction::TakeOver, format!("takes over the volume {key:?} of {former} on {node}"))
        } else if !old.is_attached() {
            (ChangeAction::Attach, format!("its volume {key:?} is still on {node}"))
        } else if declares(before, owner, key) && !declares(after, owner, key) {
            // It is orphaned only when the rollout has finished.
            (ChangeAction::Orphan, format!("its volume {key:?} stays on {node}: detached"))
        } else if let Some(name) = &record.name
            && record.name != old.name
        {
            (ChangeAction::Name, format!("its volume {key:?} stays on {node}, and is called {name} from now on"))
        } else {
            continue;
        };
        changes.push(change(ChangedObject::Volume, owner, action, reason));
    }
    // The leader decides only later which members leave.
    for name in after.services.keys().filter(|name| after.is_shrinking(name) && !before.is_shrinking(name)) {
        let reason = "replicas leave one at a time, and an active one stays; their volumes remain as orphans";
        changes.push(change(ChangedObject::Volume, name, ChangeAction::Orphan, reason.into()));
    }
    changes
}

/// Returns true if the spec of `state` gives `owner` a volume with this key on its node's disk.
fn declares(state: &State, owner: &VolumeOwner, key: &Name) -> bool {
    let Some(spec) = state.spec.as_deref() else { return false };
    if owner.shared {
        return spec
            .units()
            .any(|(user, unit)| unit.shared_volumes().any(|name| VolumeOwner::shared(user, name) == *owner));
    }
    let service = spec.services.get(&owner.service).map(|service| &service.unit);
    let unit = service.or_else(|| spec.jobs.get(&owner.service).map(|job| &job.unit));
    unit.into_iter().flat_map(Unit::own_volumes).any(|declared| declared == key)
}
