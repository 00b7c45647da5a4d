//! Changes the members of stores: admits the replicas that have copied the data, and retires those beyond the declared count.

use icefield_api::OrphanReason;
use icefield_placement::ReplicaId;
use icefield_spec::{Membership, Service, ServiceName, Timestamp};

use super::controllers::Pass;
use super::replica_view::{ReplicaHealth, ReplicaView};
use crate::observe::Observations;
use crate::state::VolumeStep;
use crate::{Command, State};

/// Returns the next change of any store's members.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let mut stores = state.spec.as_deref()?.services.iter().filter(|(_, service)| service.unit.store.is_some());
    let step = stores.find_map(|(name, service)| {
        let joined = joined(state, seen, name, now).map(|replica| VolumeStep::Admit { seen: state.version, replica });
        joined.or_else(|| {
            let replica = state.is_shrinking(name).then(|| next_to_retire(state, seen, name, service, now).ok())??;
            Some(VolumeStep::Retire { seen: state.version, replica })
        })
    })?;
    Some(Command::Volume { at: now, step })
}

/// Returns a joining replica that has become healthy.
fn joined(state: &State, seen: &Observations, name: &ServiceName, now: Timestamp) -> Option<ReplicaId> {
    let members = state.volumes.members(name).into_iter();
    let joining = members.filter(|(_, copy)| copy.lineage.membership == Membership::Joining);
    joining.map(|(index, _)| ReplicaId::new(name.clone(), index)).find(|replica| {
        let view = ReplicaView::new(state, seen, replica.clone(), Default::default(), now);
        let is_created =
            state.volumes.attached(&state.volume_owner(replica)).all(|record| record.preparation.is_none());
        // Its node may still run a process on the volumes that it had before.
        let placed = state.placed.decision(replica).map(|decision| decision.at);
        view.serves() && is_created && view.age(seen, now).map(|age| now - age) >= placed
    })
}

/// Returns the member to remove from a store that has too many, or what that waits for.
///
/// Members leave one at a time, those that do not serve first. One that serves always stays, because only that is known to have all
/// acknowledged writes.
pub(super) fn next_to_retire(
    state: &State,
    seen: &Observations,
    name: &ServiceName,
    service: &Service,
    now: Timestamp,
) -> Result<ReplicaId, String> {
    if state.recovery.is_some() {
        return Err("the cluster's recovery".into());
    }
    let rollout = state.services.get(name).map(|record| &record.rollout);
    // The last member may need the next revision to run alone.
    if rollout.is_some_and(|rollout| !rollout.is_over() && (!rollout.is_in_progress() || rollout.paused.is_some())) {
        return Err("its rollout to continue".into());
    }
    let members = state.volumes.members(name);
    let replica = |index| ReplicaId::new(name.clone(), index);
    for owner in members.keys().map(|index| state.volume_owner(&replica(*index))) {
        if state.move_of(&owner).is_some() || state.restore_of(&owner).is_some() {
            return Err(format!("the move or restore of {owner}"));
        }
    }
    let healthy_for = service.update.healthy_for;
    let views: Vec<ReplicaView<'_>> =
        members.keys().rev().map(|index| ReplicaView::new(state, seen, replica(*index), healthy_for, now)).collect();
    let is_lost = |view: &ReplicaView<'_>| view.assignment.is_some_and(|placed| !state.is_available(&placed.node));
    if let Some(unknown) = views.iter().find(|view| view.health == ReplicaHealth::Unknown && !is_lost(view)) {
        return Err(format!("a report about {}", unknown.id));
    }
    let is_joining = |view: &&ReplicaView<'_>| members[&view.id.index].lineage.membership == Membership::Joining;
    if let Some(joining) = views.iter().filter(is_joining).find(|view| !view.serves()) {
        return Ok(joining.id.clone());
    }
    // The others must notice that the previous member has left, and their reports must be from after that.
    for (owner, record) in state.volumes.of_service(name) {
        let crate::state::Usage::Orphaned { since, reason: OrphanReason::Retired } = record.usage else { continue };
        let Some(former) = owner.replica().filter(|former| !members.contains_key(&former.index)) else { continue };
        if now - since < healthy_for && since <= now
            || state.is_available(&record.node) && seen.report(record.node.as_str(), &former).is_some()
        {
            return Err(format!("{former} to leave"));
        }
        // A primary that has just died still looks active, while its successor has lost its quorum and looks like a standby.
        let is_silent = |view: &&ReplicaView<'_>| {
            view.serves() && view.assignment.is_some_and(|at| now - seen.heartbeat_age(at.node.as_str(), now) <= since)
        };
        if let Some(silent) = views.iter().find(is_silent).filter(|_| since <= now) {
            return Err(format!("a report about {}", silent.id));
        }
    }
    let leads = |view: &ReplicaView<'_>| {
        let has_check = state.placed_unit(&view.id).is_some_and(|unit| unit.active.is_some());
        view.health == ReplicaHealth::Ready && (view.is_active() || !has_check)
    };
    if !views.iter().any(leads) {
        return Err(format!(
            "an active replica, which has the last writes; to choose a copy yourself, drain the nodes of the others with --force, and run \
             `icefield volume release {name}/N` for them"
        ));
    }
    if let Some(down) = views.iter().find(|view| !view.serves()) {
        return Ok(down.id.clone());
    }
    if let Some(recent) = views.iter().find(|view| view.health != ReplicaHealth::Ready) {
        return Err(format!("{} to stay healthy for {healthy_for}", recent.id));
    }
    let standby = views.iter().find(|view| !leads(view));
    standby.or(views.first()).map(|view| view.id.clone()).ok_or_else(|| "a member".into())
}
