//! Turns the request for a restore into volumes and nodes.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{ErrorBody, ErrorCode, RestoreRequest, VolumeOwner};
use icefield_placement::{ChangeKind, Unplaced};
use icefield_plan::VolumeId;
use icefield_spec::{Job, Name, Timestamp};
use imbl::OrdMap;

use crate::State;
use crate::reconcile::desired_replicas::nodes_of;
use crate::reconcile::{UnjoinedNodes, engine, solve};
use crate::state::{BackupRejection, BackupSubject, Rejection, RestorePlan, VolumeToRestore};

/// The keys of each owner's volumes that have backups, with their sources.
type Sources = BTreeMap<VolumeOwner, Vec<(Name, BackupSubject)>>;

/// Plans a restore. It may solve the placement, so it must not run on a thread that others wait for.
///
/// # Errors
/// There is nothing to restore, no node for it, or a conflicting operation.
pub fn plan_restore(state: &State, request: RestoreRequest, now: Timestamp) -> Result<RestorePlan, ErrorBody> {
    let is_prefix = |text: &str| (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !request.snapshot.as_deref().is_none_or(is_prefix) {
        return Err(ErrorBody::new(ErrorCode::Invalid, "invalid snapshot ID: expected up to 64 hexadecimal digits"));
    }
    if matches!(request.at, Some(icefield_plan::RecoveryTarget::Time(time)) if time > now) {
        return Err(ErrorBody::new(ErrorCode::Invalid, format!("that time is in the future: it is {} now", now.utc())));
    }
    // Other restores will need capacity, too.
    let mut future = state.clone();
    for restore in state.backups.restores.values() {
        future.switch_volumes(state.version, now, &restore.plan);
    }
    let plan = draft(state, &future, request, now).map_err(|error| ErrorBody::new(error.code(), error.to_string()))?;
    let Some(unplaced) = misfit(&future, &plan) else { return Ok(plan) };
    let message = format!("{} cannot run on the node that would get its volumes", unplaced.replica);
    let details = unplaced.reasons.iter().filter(|one| one.nodes > 0).map(|one| format!("{}: {}", one.rule, one.fix));
    Err(ErrorBody { details: details.collect(), ..ErrorBody::new(ErrorCode::Conflict, message) })
}

fn draft(state: &State, future: &State, request: RestoreRequest, now: Timestamp) -> Result<RestorePlan, Rejection> {
    let from = request.from.as_ref().unwrap_or(&request.owner);
    let mut sources = Sources::new();
    let mut owners = state.owners_to_restore(&request.owner)?;
    if state.store_of(&request.owner).is_some() {
        // One member of a store gets the snapshot, and the others copy that member.
        owners.sort_by_key(|owner| {
            let home = state.volumes.pin(owner).filter(|home| state.is_available(home));
            (home.is_none(), home != request.node.as_ref())
        });
        owners.truncate(1);
    }
    for owner in owners {
        let found = state.restore_sources(&owner, from, &request);
        if !found.is_empty() {
            sources.insert(owner, found);
        }
    }
    let Some(first) = sources.keys().next().cloned() else {
        return Err(BackupRejection::NoBackups { owner: from.clone() }.into());
    };
    let group = state.volume_group(&first);
    let group_home = group.as_ref().and_then(|group| state.volumes.group_pin(group));
    if let Some(home) = group_home.filter(|home| request.node.as_ref() != Some(*home)) {
        let members = group.iter().flat_map(|group| state.volumes.owners_in_group(group));
        let others = members.filter(|owner| !sources.contains_key(*owner) && state.volumes.pin(owner).is_some());
        let others: Vec<&VolumeOwner> = others.collect();
        if !state.is_available(home) {
            // The group runs only together, so all of it has to come back from its backups.
            sources
                .extend(others.into_iter().map(|owner| (owner.clone(), state.restore_sources(owner, owner, &request))));
        } else if request.node.is_some() && !others.is_empty() {
            return Err(BackupRejection::InGroup { owner: request.owner, node: home.clone() }.into());
        }
    }

    let mut nodes = OrdMap::new();
    let mut homeless = BTreeSet::new();
    for owner in sources.keys() {
        let home = state.volumes.pin(owner).or(group_home).filter(|home| state.is_available(home));
        if let Some(node) = request.node.as_ref().or(home) {
            nodes.insert(owner.clone(), node.clone());
        } else {
            homeless.insert(owner);
        }
    }
    if !homeless.is_empty() {
        nodes.extend(choose_nodes(future.clone(), &homeless, group.is_some())?);
    }

    let mut volumes = Vec::new();
    for (owner, node) in &nodes {
        for (key, source) in sources.remove(owner).unwrap_or_default() {
            let id = VolumeId::derive(&(state.version, now, owner, &key, &source));
            volumes.push(VolumeToRestore { id, owner: owner.clone(), key, node: node.clone(), source });
        }
    }
    let plan = RestorePlan { request, nodes, volumes };
    state.check_restore(&plan)?;
    Ok(plan)
}

/// Returns the nodes that the scheduler would choose if `owners` had no volumes.
fn choose_nodes(
    mut state: State,
    owners: &BTreeSet<&VolumeOwner>,
    is_group: bool,
) -> Result<Vec<(VolumeOwner, Name)>, BackupRejection> {
    for owner in owners {
        state.unpin(owner);
    }
    let mut engine = engine(&state, UnjoinedNodes::Absent);
    let mut chosen = BTreeMap::new();
    for change in engine.solve().changes {
        if let ChangeKind::Place { to } = change.kind {
            let own = state.volume_owners(&change.replica).into_iter().filter(|owner| owners.contains(owner));
            chosen.extend(own.map(|owner| (owner, to.node.clone())));
        }
    }
    let mut nodes = Vec::new();
    for (position, owner) in owners.iter().copied().enumerate() {
        // The scheduler has nothing to place for an idle job, or a service that waits for its dependencies.
        let any_eligible = || {
            let spec = state.spec.as_deref()?;
            let user = if owner.shared { state.volume_group(owner)?.users.pop_first()? } else { owner.service.clone() };
            let service = spec.services.get(&user).cloned().or_else(|| spec.jobs.get(&user).map(Job::as_service))?;
            let eligible: Vec<Name> = nodes_of(&engine, &state, &user, &service)
                .into_values()
                .filter(|node| state.is_available(node))
                .collect();
            eligible.into_iter().cycle().nth(position)
        };
        let placed = if is_group { chosen.values().next() } else { chosen.get(owner) };
        let node =
            placed.cloned().or_else(any_eligible).ok_or_else(|| BackupRejection::NoNode { owner: owner.clone() })?;
        chosen.insert(owner.clone(), node.clone());
        nodes.push((owner.clone(), node));
    }
    Ok(nodes)
}

/// Returns a replica that could not be placed after the restore has changed its node.
pub(super) fn misfit(state: &State, plan: &RestorePlan) -> Option<Unplaced> {
    let relocated = plan.nodes.iter().filter(|(owner, node)| state.volumes.pin(owner) != Some(*node));
    let relocated: BTreeSet<&VolumeOwner> = relocated.map(|(owner, _)| owner).collect();
    if relocated.is_empty() {
        return None;
    }
    let mut next = state.clone();
    next.switch_volumes(state.version, Timestamp::EPOCH, plan);
    let mut unplaced = solve(&next, UnjoinedNodes::Absent).unplaced.into_iter();
    unplaced.find(|unplaced| next.volume_owners(&unplaced.replica).iter().any(|owner| relocated.contains(owner)))
}
