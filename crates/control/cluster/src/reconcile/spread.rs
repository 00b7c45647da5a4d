//! Restores the spread of services whose replicas were crowded together by an outage.
//!
//! A service moves one replica at a time, and only to a node that has been back for a while. Each move makes the spread strictly more
//! even, so the moves end.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_placement::{Change, ChangeKind, Placement, ReplicaId};
use icefield_spec::{Millis, Name, Service, ServiceName, Spec, Timestamp};

use super::controllers::Pass;
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::MoveKind;
use crate::state::EventDetails;
use crate::state::declares_same_nodes;
use crate::{Command, State};

/// The period for which a node must be stable before replicas move to it, in case it is flapping.
const STABLE_FOR: Millis = Millis::new(20_000);

/// Caches how crowded each service is. That takes time proportional to its replicas, and most rounds find it unchanged.
#[derive(Debug, Default)]
pub(super) struct Spreads {
    /// The state's basis, spec and placement that the cache is valid for.
    basis: StateVersion,
    spec: Option<Arc<Spec>>,
    placement: Placement,
    /// `None` for a service whose replicas are alone in their domains.
    crowding: BTreeMap<ServiceName, Option<Crowding>>,
}

/// Returns the command that moves replicas of the current batch of services to less crowded domains, if any can move now.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let batch = seen.spread_rounds.batch();
    if batch.is_empty() || state.rebalance.is_some() {
        return None;
    }
    let spec = state.spec.as_ref()?;
    let spreads = &mut pass.memory.spreads;
    spreads.invalidate(state, spec);
    let better_place = |name: &ServiceName| {
        let service = spec.services.get(name)?;
        let crowding = spreads.crowding.entry(name.clone()).or_insert_with(|| Crowding::of(state, name, service));
        crowding.as_ref()?.less_crowded_move(state, pass.planner, now)
    };
    let wanted: Vec<Change> = batch.iter().filter_map(better_place).collect();
    if wanted.is_empty() {
        return None;
    }
    pass.move_replicas(MoveKind::Spread, &wanted, |_| wanted.clone()).ok()
}

impl Spreads {
    /// Drops the entries of services whose replicas, rules or nodes have changed.
    fn invalidate(&mut self, state: &State, spec: &Arc<Spec>) {
        if std::mem::replace(&mut self.basis, state.basis) == state.basis {
            return;
        }
        let placement = std::mem::replace(&mut self.placement, state.placed.placement().clone());
        let before = self.spec.replace(Arc::clone(spec));
        let Some(before) = before.filter(|before| Arc::ptr_eq(before, spec) || declares_same_nodes(before, spec))
        else {
            return self.crowding.clear();
        };
        self.crowding.retain(|name, _| {
            let [old, new] = [&before, spec].map(|spec| spec.services.get(name).map(|service| &service.rules.spread));
            old == new && placement.shares_service(&self.placement, name.as_str())
        });
    }
}

/// Returns true if `node` has no risk, which would drive replicas off again, and no recent event.
fn is_stable(state: &State, node: &Name, now: Timestamp) -> bool {
    let mut recent = state.events.iter().rev().take_while(|event| event.at <= now && now - event.at < STABLE_FOR);
    state.avoided_risk_level(node).is_none()
        && !recent.any(|event| matches!(&event.details, EventDetails::Node { node: of, .. } if of == node))
}

/// The replica of a service that shares its domains with the most others.
#[derive(Debug)]
struct Crowding {
    replica: ReplicaId,
    node: Name,
    /// The number of the service's replicas.
    replicas: usize,
    /// Each spread's label, with the number of replicas for each of its values.
    counts: Vec<(String, BTreeMap<String, usize>)>,
}

impl Crowding {
    /// Returns `None` if each replica is alone in its domains.
    fn of(state: &State, name: &ServiceName, service: &Service) -> Option<Self> {
        let placed = state.placed.placement().service(name.as_str());
        let replicas: Vec<_> = placed.map(|(index, at)| (index, &at.node, labels(state, &at.node))).collect();
        let mut counts: Vec<(String, BTreeMap<String, usize>)> =
            service.rules.spread.iter().map(|spread| (spread.label.clone(), BTreeMap::new())).collect();
        for (.., labels) in &replicas {
            for (label, counts) in &mut counts {
                if let Some(domain) = labels.get(label) {
                    *counts.entry(domain.clone()).or_default() += 1;
                }
            }
        }
        let own_neighbours = |labels| neighbours(&counts, replicas.len(), labels, labels);
        let (index, node, labels) = replicas.iter().max_by_key(|(.., labels)| own_neighbours(labels))?;
        let is_crowded = own_neighbours(labels).iter().any(|count| *count > 0);
        let replica = ReplicaId::new(name.clone(), *index);
        is_crowded.then(|| Self { replica, node: (*node).clone(), replicas: replicas.len(), counts })
    }

    /// Returns the move of the replica to the node that it would get as a new one, if it has fewer neighbours there.
    fn less_crowded_move(&self, state: &State, planner: &mut IncrementalPlanner, now: Timestamp) -> Option<Change> {
        let to = planner.place_again(state, &self.replica)?;
        let own = labels(state, &self.node);
        let neighbours_at = |labels: &Labels| neighbours(&self.counts, self.replicas, &own, labels);
        if neighbours_at(&labels(state, &to.node)) >= neighbours_at(&own) || !is_stable(state, &to.node, now) {
            return None;
        }
        let kind = ChangeKind::Move { from: self.node.clone(), to };
        Some(Change { replica: self.replica.clone(), kind, reason: "restoring the spread".into() })
    }
}

type Labels = BTreeMap<String, String>;

/// Returns, for each spread, the number of other replicas that one from a node with the labels `from` would share a domain with on a
/// node with the labels `to`. A node without the label counts as sharing one with `all`.
fn neighbours(counts: &[(String, BTreeMap<String, usize>)], all: usize, from: &Labels, to: &Labels) -> Vec<usize> {
    let count = |(label, counts): &(String, BTreeMap<String, usize>)| {
        let Some(domain) = to.get(label) else { return all };
        counts.get(domain).map_or(0, |count| count - usize::from(from.get(label) == Some(domain)))
    };
    counts.iter().map(count).collect()
}

fn labels(state: &State, node: &Name) -> Labels {
    let node = state.spec.as_deref().and_then(|spec| spec.fleet_node(node.as_str()));
    node.map(|node| state.labels(&node)).unwrap_or_default()
}
