//! Restores the spread of services whose replicas were crowded together by an outage.
//!
//! A service moves one replica at a time, and only to a node that has been back for a while. Each move makes the spread strictly more
//! even, so the moves end.

use std::collections::BTreeMap;

use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{Millis, Name, Service, ServiceName, Timestamp};

use super::holders::permitted_changes;
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::SafeMoves;
use crate::observe::Observations;
use crate::state::EventDetails;
use crate::{Command, State};

/// The period for which a node must be stable before replicas move to it, in case it is flapping.
const STABLE_FOR: Millis = Millis::new(20_000);

/// Returns the command that moves replicas of the current batch of services to less crowded domains, if any can move now.
pub(super) fn due(
    state: &State,
    seen: &Observations,
    planner: &mut IncrementalPlanner,
    now: Timestamp,
) -> Option<Command> {
    if state.rebalance.is_some() {
        return None;
    }
    let services = &state.spec.as_deref()?.services;
    let better_place = |name: &ServiceName| {
        let occupancy = Occupancy::of(state, name, services.get(name)?);
        occupancy.less_crowded_move(planner, occupancy.most_crowded()?, now)
    };
    let wanted: Vec<Change> = seen.spread_rounds.batch().iter().filter_map(better_place).collect();
    if wanted.is_empty() {
        return None;
    }
    let changes = permitted_changes(
        state,
        SafeMoves::new(state, seen, planner.desired_replicas(), &wanted, now).step(state, planner),
    );
    (!changes.is_empty()).then_some(Command::Place { at: now, seen: state.version, changes })
}

/// Returns true if `node` has no risk, which would drive replicas off again, and no recent event.
fn is_stable(state: &State, node: &Name, now: Timestamp) -> bool {
    let mut recent = state.events.iter().rev().take_while(|event| event.at <= now && now - event.at < STABLE_FOR);
    state.avoided_risk_level(node).is_none()
        && !recent.any(|event| matches!(&event.details, EventDetails::Node { node: of, .. } if of == node))
}

/// The number of a service's replicas in each domain of its spreads.
struct Occupancy<'a> {
    state: &'a State,
    /// Each spread's label, with the number of replicas for each of its values.
    counts: Vec<(&'a str, BTreeMap<String, usize>)>,
    replicas: Vec<(ReplicaId, &'a Name)>,
}

impl<'a> Occupancy<'a> {
    fn of(state: &'a State, name: &ServiceName, service: &'a Service) -> Self {
        let placed = state.placed.placement().service(name.as_str());
        let replicas: Vec<_> = placed.map(|(index, at)| (ReplicaId::new(name.clone(), index), &at.node)).collect();
        let mut counts: Vec<_> =
            service.rules.spread.iter().map(|spread| (spread.label.as_str(), BTreeMap::new())).collect();
        for (_, node) in &replicas {
            let labels = labels(state, node);
            for (label, counts) in &mut counts {
                if let Some(domain) = labels.get(*label) {
                    *counts.entry(domain.clone()).or_default() += 1;
                }
            }
        }
        Self { state, counts, replicas }
    }

    /// Returns, for each spread, the number of other replicas that one from `from` would share a domain with on `node`. A node
    /// without the label counts as sharing one with all.
    fn neighbours(&self, from: &Name, node: &Name) -> Vec<usize> {
        let own = labels(self.state, from);
        let labels = labels(self.state, node);
        let count = |(label, counts): &(&str, BTreeMap<String, usize>)| {
            let Some(domain) = labels.get(*label) else { return self.replicas.len() };
            counts.get(domain).map_or(0, |count| count - usize::from(own.get(*label) == Some(domain)))
        };
        self.counts.iter().map(count).collect()
    }

    /// Returns the replica with the most neighbours, and its node; `None` if each replica is alone in its domains.
    fn most_crowded(&self) -> Option<&(ReplicaId, &'a Name)> {
        let crowded = self.replicas.iter().max_by_key(|(_, node)| self.neighbours(node, node))?;
        self.neighbours(crowded.1, crowded.1).iter().any(|count| *count > 0).then_some(crowded)
    }

    /// Returns the move of a replica to the node that it would get as a new one, if it has fewer neighbours there.
    fn less_crowded_move(
        &self,
        planner: &mut IncrementalPlanner,
        (replica, from): &(ReplicaId, &Name),
        now: Timestamp,
    ) -> Option<Change> {
        let to = planner.place_again(self.state, replica)?;
        if self.neighbours(from, &to.node) >= self.neighbours(from, from) || !is_stable(self.state, &to.node, now) {
            return None;
        }
        let kind = ChangeKind::Move { from: (*from).clone(), to };
        Some(Change { replica: replica.clone(), kind, reason: "restoring the spread".into() })
    }
}

fn labels(state: &State, node: &Name) -> BTreeMap<String, String> {
    let node = state.spec.as_deref().and_then(|spec| spec.fleet_node(node.as_str()));
    node.map(|node| state.labels(&node)).unwrap_or_default()
}
