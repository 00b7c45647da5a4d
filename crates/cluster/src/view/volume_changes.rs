use icefield_api::{PlannedChange, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::VolumeFolder;
use icefield_spec::{Name, ReplicaIndex};

use super::declaration::change;
use crate::State;
use crate::state::LeftVolume;

/// Returns what happens to volumes between two states: those that are left behind, found again, taken over by another
/// service, or get a name.
pub(super) fn volume_changes(before: &State, after: &State) -> Vec<PlannedChange> {
    let mut changes: Vec<PlannedChange> = Vec::new();
    let left = after.left.iter().filter(|(owner, volume)| !is_in(before, owner, volume));
    changes.extend(left.map(|(owner, volume)| {
        let reason = format!("its data stays on {}: {}", volume.node, volume.reason);
        change("volume", &owner, "leave", reason)
    }));
    let found = before.left.iter().filter(|(owner, volume)| !is_in(after, owner, volume));
    let found = found.filter(|(owner, volume)| owner.index.is_none() || is_tied(after, owner, &volume.node));
    changes.extend(
        found.map(|(owner, volume)| change("volume", &owner, "find", format!("its data is still on {}", volume.node))),
    );
    changes.extend(tied(after).filter_map(|(replica, node)| took_over(before, after, &replica, node)));
    changes.extend(tied(after).filter_map(|(replica, node)| got_name(before, after, &replica, node)));
    changes
}

fn is_in(state: &State, owner: &VolumeOwner, volume: &LeftVolume) -> bool {
    state.left.find(owner, &volume.node, volume.namespace.as_ref()).is_some()
}

fn is_tied(state: &State, owner: &VolumeOwner, node: &Name) -> bool {
    state.ties.get(&ReplicaId::new(owner.service.clone(), owner.index.unwrap_or(ReplicaIndex::new(0)))) == Some(node)
}

/// Returns the replicas of services that are tied to a node, with it.
fn tied(state: &State) -> impl Iterator<Item = (ReplicaId, &Name)> {
    let services = state.ties.services().filter(|name| !state.is_job(name));
    let ties = services.filter_map(|name| Some((name, state.ties.service(name.as_str())?)));
    ties.flat_map(|(name, ties)| ties.iter().map(|(index, node)| (ReplicaId::new(name.clone(), *index), node)))
}

/// Returns the change of a replica that gets the data of another service's.
fn took_over(before: &State, after: &State, replica: &ReplicaId, node: &Name) -> Option<PlannedChange> {
    if before.ties.get(replica).is_some() {
        return None;
    }
    let folder = after.folder_of(replica);
    let used = tied(before).find(|(other, at)| *at == node && before.folder_of(other) == folder);
    let former = used.map(|(other, _)| other).or_else(|| {
        let mut left = before.left.iter().filter(|(_, volume)| volume.node == *node);
        left.find_map(|(owner, volume)| {
            let other = ReplicaId::new(owner.service, owner.index?);
            let own = || VolumeFolder::of(&other, volume.namespace.as_ref());
            (volume.folder.clone().unwrap_or_else(own) == folder).then_some(other)
        })
    })?;
    let reason = format!("takes over the data of {former} on {node}");
    (former != *replica).then(|| change("volume", replica, "take-over", reason))
}

/// Returns the change of a replica whose data stays and gets a name.
fn got_name(before: &State, after: &State, replica: &ReplicaId, node: &Name) -> Option<PlannedChange> {
    let named = |state: &State| state.spec.as_ref()?.services.get(&replica.service)?.named_volume.clone();
    before.ties.get(replica)?;
    let name = named(after).filter(|named_now| named(before).as_ref() != Some(named_now))?.name;
    let reason = format!("its data stays on {node}, and is called {name} from now on");
    Some(change("volume", replica, "name", reason))
}
