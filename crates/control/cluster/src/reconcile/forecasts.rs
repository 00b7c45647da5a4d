//! Measurements and forecasts as inputs of the search for a better layout. Traffic and risks are not among them, because they are in
//! the state, and count in every placement.

use std::collections::BTreeMap;

use icefield_api::Reservation;
use icefield_placement::{Change, ChangeKind, Demand, Engine, Objective, ReplicaId};
use icefield_spec::{Cpu, ReplicaIndex, Service, ServiceName, Size, Spec, Timestamp};

use super::host::{UnjoinedNodes, host};
use super::objective::objective;
use crate::State;

/// Usage and forecasts from the leader's metrics history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forecasts {
    /// The mean CPU usage per replica of each service.
    pub usage: BTreeMap<ServiceName, Cpu>,
    /// The number of further replicas that each service is expected to need before [`Self::until`].
    pub expected: BTreeMap<ServiceName, u32>,
    /// The forecast horizon, at which the reservations expire.
    pub until: Timestamp,
}

/// Placeholder replicas for forecast load, with their sizes.
#[derive(Debug, Default)]
pub(super) struct Placeholders(BTreeMap<ReplicaId, Size>);

impl Forecasts {
    /// Makes `engine` penalize nodes with high measured CPU utilization, regardless of requests.
    pub(super) fn price_usage(&self, engine: &mut Engine, state: &State, spec: &Spec) {
        if self.usage.is_empty() {
            return;
        }
        for mut host in spec.fleet().filter_map(|node| host(state, &node, UnjoinedNodes::Absent)) {
            host.track_cpu_usage();
            engine.set_host(host);
        }
        let mut objective: Objective = objective(spec);
        objective.price_cpu_usage();
        engine.set_objective(objective);
    }

    /// Adds the measured use and the expected replicas of a service to its demands.
    pub(super) fn extend(&self, name: &ServiceName, demands: &mut Vec<Demand>, placeholders: &mut Placeholders) {
        if let Some(used) = self.usage.get(name) {
            demands.iter_mut().for_each(|demand| demand.set_cpu_usage(*used));
        }
        let room = (Reservation::MAX - placeholders.0.len()) as u32;
        let count = self.expected.get(name).map_or(0, |count| room.min(*count));
        let Some(like) = demands.last() else { return };
        if count == 0 {
            return;
        }
        let first = demands.iter().flat_map(|demand| &demand.indexes).map(|index| index.get() + 1).max().unwrap_or(0);
        let indexes: Vec<ReplicaIndex> = (first..first + count).map(ReplicaIndex::new).collect();
        let size = Size { cpu: like.cpu, memory: like.memory };
        placeholders.0.extend(indexes.iter().map(|index| (ReplicaId::new(name.clone(), *index), size)));
        // With the lowest priority they evict nothing.
        let priority = *Service::PRIORITY_RANGE.start();
        demands.push(Demand { indexes, priority, pins: BTreeMap::new(), ..like.clone() });
    }
}

impl Placeholders {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Removes the placements of placeholders from `changes`, and returns them as reservations.
    pub(super) fn reserve(&self, changes: &mut Vec<Change>, until: Timestamp) -> Vec<Reservation> {
        let reservation = |change: Change| {
            let ChangeKind::Place { to } = change.kind else { return None };
            Some(Reservation { size: self.0[&change.replica], service: change.replica.service, node: to.node, until })
        };
        changes.extract_if(.., |change| self.0.contains_key(&change.replica)).filter_map(reservation).collect()
    }
}
