use std::collections::{BTreeMap, VecDeque};

use icefield_autoscale::overload::Load;
use icefield_placement::ReplicaId;
use icefield_spec::{Millis, Name, ServiceName, Timestamp};

use crate::State;

/// The period in which new load estimates can trigger moves. It keeps a full fleet from being searched again on every change.
const TTL: Millis = Millis::new(120_000);

/// The forecast CPU load of replicas, and this leader's recent load-driven moves.
#[derive(Debug, Clone, Default)]
pub struct ExpectedLoads {
    /// The load of one replica of each service that was measured for long enough.
    pub(crate) by_service: BTreeMap<ServiceName, Load>,
    /// The expiry of these estimates.
    pub(crate) until: Timestamp,
    /// The window over which moves are counted.
    day: Millis,
    /// The times of the moves of the last day.
    moved: VecDeque<Timestamp>,
    /// The last proposed move, with its destination node.
    pub(crate) proposed: Option<(ReplicaId, Name)>,
}

impl ExpectedLoads {
    /// Replaces the CPU load forecasts of all services. `day` is the shortest daily cycle that any service declares.
    pub fn set(&mut self, by_service: BTreeMap<ServiceName, Load>, day: Millis, now: Timestamp) {
        self.by_service = by_service;
        self.day = day;
        self.until = now + TTL;
    }

    /// Counts the proposed move if `state` has it, and forgets those that are a day old.
    pub(crate) fn update_moves(&mut self, state: &State, now: Timestamp) {
        let is_made =
            |(replica, to): &mut (ReplicaId, Name)| state.placed.get(replica).is_some_and(|at| at.node == *to);
        if self.proposed.take_if(is_made).is_some() {
            self.moved.push_back(now);
        }
        while self.moved.pop_front_if(|at| now - *at >= self.day).is_some() {}
    }

    /// Returns the number of moves in the last day.
    pub(crate) fn moves(&self) -> usize {
        self.moved.len()
    }
}
