use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{ReplicaIndex, ServiceName};

use super::departure::{Departure, Departures};
use super::id::{NodeId, ReplicaKey, ServiceId};
use super::service::Spot;
use super::state::State;
use crate::rules::{AppliesTo, Hard, Pin};
use crate::{Acceptance, Placement};

/// Removes every replica that breaks a hard rule on its node, and adds the reason to `departures`.
///
/// If not all replicas of a node or domain can stay, those with higher priority stay first, then those that need no
/// restart, then those with the lowest indexes.
pub(crate) fn settle(state: &mut State, current: &Placement, departures: &mut Departures) {
    for node in std::mem::take(&mut state.agenda.clashes) {
        reassign_ports(state, node, current);
        state.agenda.clashes.insert(node);
    }
    let mut suspects = suspects(state);
    // The least important first: removing them makes room for the more important ones.
    suspects.sort_unstable_by(|a, b| b.cmp(a));
    let mut leaving = Vec::new();
    for suspect in suspects {
        let key = suspect.key;
        let Some(spot) = state.spot(key).cloned() else { continue };
        if reason_to_leave(state, key, spot.node, true).is_none() {
            continue;
        }
        state.take_away(key);
        match reason_to_leave(state, key, spot.node, false) {
            Some(reason) => leaving.push((suspect, spot, reason)),
            None => {
                state.put_as_is(key, spot);
            }
        }
    }
    // Later removals may have made room for replicas that were removed earlier.
    for (suspect, spot, reason) in leaving.into_iter().rev() {
        let key = suspect.key;
        if reason_to_leave(state, key, spot.node, false).is_none() {
            state.put_as_is(key, spot);
        } else {
            state.hold_transient(key, spot.node);
            departures.insert(key, Departure::BreaksRule(with_revision_change(state, key, current, reason)));
        }
    }
    assign_missing_ports(state, current, departures);
}

/// A replica that may have to leave. If not all can stay, those that sort first do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCandidate {
    priority: Reverse<i32>,
    outdated: bool,
    index: ReplicaIndex,
    service: ServiceName,
    key: ReplicaKey,
}

impl EvictionCandidate {
    fn new(state: &State, key: ReplicaKey) -> Self {
        Self {
            priority: Reverse(state.world.group_of(key).map_or(0, |group| group.demand.priority)),
            outdated: state.agenda.outdated.contains(&key),
            index: key.index,
            service: state.world.service(key.service).name.clone(),
            key,
        }
    }
}

/// Returns all replicas that may break a rule.
fn suspects(state: &State) -> Vec<EvictionCandidate> {
    let mut keys: BTreeSet<ReplicaKey> = BTreeSet::new();
    for node in &state.agenda.nodes {
        keys.extend(state.on_node(*node));
    }
    for service in &state.agenda.services {
        let placed = state.world.service(*service).replicas.iter().filter(|replica| replica.spot.is_some());
        keys.extend(placed.map(|replica| ReplicaKey { service: *service, index: replica.index }));
    }
    keys.extend(state.agenda.outdated.iter().filter(|key| state.spot(**key).is_some()));
    keys.into_iter().map(|key| EvictionCandidate::new(state, key)).collect()
}

/// Returns the reason why a replica cannot be on `node`, if there is one. `counted` tells whether the replica is
/// counted there now; the reason may then be empty.
fn reason_to_leave(state: &State, key: ReplicaKey, node: NodeId, counted: bool) -> Option<String> {
    let group = state.world.group_of(key)?;
    if let Some(tied) = group.demand.ties.get(&key.index) {
        let tie = Pin::new(tied, &state.world);
        if !tie.admits(state, node) {
            return Some(tie.departure(state, node));
        }
    }
    // A counted replica is in its own way, so that all rules that count replicas look broken. The true reason is found
    // once the replica is no longer counted.
    let broken = group.broken_by_staying(state, node)?;
    Some(if counted { String::new() } else { broken.departure(state, node) })
}

/// Returns `reason`, preceded by the change of revision if that is the cause.
fn with_revision_change(state: &State, key: ReplicaKey, current: &Placement, reason: String) -> String {
    let service = state.world.service(key.service);
    let (Some(before), Some(group)) = (current.at(&service.name, key.index), state.world.group_of(key)) else {
        return reason;
    };
    let leaves =
        state.world.find_node(&before.node).is_none_or(|node| state.world.acceptance(node) > Acceptance::Draining);
    match group.demand.revision {
        after if after != before.revision && !leaves => {
            format!("revision {} → {}: {reason}", before.revision.short(), after.short())
        }
        _ => reason,
    }
}

/// Assigns the ports of a node's replicas again. Replicas that sort first as [`EvictionCandidate`]s choose first.
fn reassign_ports(state: &mut State, node: NodeId, current: &Placement) {
    let keys = state.on_node(node).to_vec();
    for key in &keys {
        state.take_away(*key);
    }
    // Rate each replica while it is alone on the node: whether it needs a restart must not depend on the order in which
    // the replicas became known.
    let alone = |key: ReplicaKey| {
        state.place_as_current(key, current);
        let suspect = EvictionCandidate::new(state, key);
        state.take_away(key);
        suspect
    };
    let mut there: Vec<EvictionCandidate> = keys.into_iter().map(alone).collect();
    there.sort_unstable();
    for suspect in there {
        state.place_as_current(suspect.key, current);
    }
}

/// Gives the remaining replicas the ports that they lack. This is the last step, so that no newly chosen port is one
/// that another replica keeps.
fn assign_missing_ports(state: &mut State, current: &Placement, departures: &mut Departures) {
    let incomplete =
        state.agenda.outdated.iter().filter(|key| state.spot(**key).is_some_and(|spot| spot.ports.contains(&0)));
    let mut incomplete: Vec<EvictionCandidate> = incomplete.map(|key| EvictionCandidate::new(state, *key)).collect();
    incomplete.sort_unstable();
    for suspect in incomplete {
        let key = suspect.key;
        let Some(Spot { node, ports }) = state.take_away(key) else { continue };
        match reason_to_leave(state, key, node, false) {
            None => state.put(key, node, &ports),
            Some(reason) => {
                state.hold_transient(key, node);
                departures.insert(key, Departure::BreaksRule(with_revision_change(state, key, current, reason)));
            }
        }
    }
}

/// Gives replicas that are back on their node the ports that they have there now. They made room for others, or were
/// tried elsewhere, and would restart for nothing if their ports changed.
pub(crate) fn keep_ports(state: &mut State, current: &Placement) {
    let touched: BTreeSet<ReplicaKey> = state.touched().collect();
    let mut returned: BTreeMap<NodeId, Vec<(ReplicaKey, Spot)>> = BTreeMap::new();
    for key in &touched {
        if let (Some(spot), Some(ports)) = (state.spot(*key), state.current_ports(*key, current))
            && spot.ports != ports
        {
            returned.entry(spot.node).or_default().push((*key, Spot { node: spot.node, ports }));
        }
    }
    for (node, returned) in returned {
        // Those that are new on the node choose after them. A fixed port cannot be chosen.
        let is_new = |key: &ReplicaKey| {
            let has_only_dynamic_ports = state.world.group_of(*key).is_some_and(|group| group.fixed.is_empty());
            touched.contains(key) && has_only_dynamic_ports && state.current_ports(*key, current).is_none()
        };
        let new: Vec<ReplicaKey> = state.on_node(node).iter().copied().filter(is_new).collect();
        let new: Vec<_> = new.into_iter().filter_map(|key| Some((key, state.take_away(key)?))).collect();
        for (key, _) in &returned {
            state.take_away(*key);
        }
        for (key, before) in returned.into_iter().chain(new) {
            state.put(key, node, &before.ports);
        }
    }
}

/// Removes replicas that have lost a service that they must be near, once everything else is placed. Returns true if there were any.
pub(crate) fn evict_without_neighbours(
    state: &mut State,
    services: &BTreeSet<ServiceId>,
    departures: &mut Departures,
) -> bool {
    let mut any = false;
    for service in services {
        if !state.world.service(*service).groups.iter().any(|group| group.depends_on_others()) {
            continue;
        }
        let placed = state.world.service(*service).replicas.iter().filter(|replica| replica.spot.is_some());
        for index in placed.map(|replica| replica.index).collect::<Vec<_>>() {
            let key = ReplicaKey { service: *service, index };
            let Some(group) = state.world.group_of(key).cloned() else { continue };
            let Some(node) = state.spot(key).map(|spot| spot.node) else { continue };
            let neighbours = || group.hard.iter().filter(|rule| rule.applies_to() == AppliesTo::AllOncePlaced);
            if let Some(broken) = neighbours().find(|rule| !rule.admits(state, node)) {
                let reason = broken.departure(state, node);
                state.take_away(key);
                state.hold_transient(key, node);
                departures.entry(key).or_insert(Departure::BreaksRule(reason));
                any = true;
            }
        }
    }
    any
}
