use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{ServiceName, Timestamp};

use super::desired_replicas::DesiredReplicas;
use super::incremental_planner::IncrementalPlanner;
use super::replica_view::{ReplicaHealth, ReplicaView};
use crate::State;
use crate::observe::Observations;

/// The moves that could be made now, as far as the health of services goes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SafeMoves {
    basis: StateVersion,
    moves: Vec<Move>,
    /// The number of replicas of each service that may be taken down.
    allowed: BTreeMap<ServiceName, u32>,
    /// True if other moves may become possible later.
    pub(super) waits: bool,
}

#[derive(Debug, Clone, PartialEq)]
struct Move {
    change: Change,
    /// True if the replica serves on its present node.
    serves: bool,
}

impl SafeMoves {
    /// Selects those of `changes` that could be made now.
    pub(super) fn new(
        state: &State,
        seen: &Observations,
        wanted: &DesiredReplicas,
        changes: &[Change],
        now: Timestamp,
    ) -> Self {
        let mut possible = Self { basis: state.basis, ..Self::default() };
        for change in changes {
            match possible.judge(state, seen, wanted, change, now) {
                Some(change) => possible.moves.push(change),
                None => possible.waits = true,
            }
        }
        possible
    }

    /// Returns the move for a change; `None` if it must wait.
    fn judge(
        &mut self,
        state: &State,
        seen: &Observations,
        wanted: &DesiredReplicas,
        change: &Change,
        now: Timestamp,
    ) -> Option<Move> {
        let name = &change.replica.service;
        let index = change.replica.index;
        let service = state.spec.as_deref()?.services.get(name)?;
        let record = state.services.get(name)?;
        if record.rollout.is_under_way() && !record.rollout.rests() {
            return None;
        }
        let max_unavailable = service.update.max_unavailable;
        let healthy_for = service.update.healthy_for;
        let health =
            |index| ReplicaView::new(state, seen, ReplicaId::new(name.clone(), index), healthy_for, now).health;
        let allowed = *self.allowed.entry(name.clone()).or_insert_with(|| {
            let indexes = wanted.own(name, service, record).into_iter();
            let unproven = indexes.filter(|index| health(*index) != ReplicaHealth::Proven).count();
            max_unavailable.max(1).saturating_sub(u32::try_from(unproven).unwrap_or(u32::MAX))
        });
        let serves = match health(index) {
            // A replica that does not serve can move at any time.
            ReplicaHealth::Down | ReplicaHealth::Nowhere => false,
            ReplicaHealth::Healthy | ReplicaHealth::Proven if allowed > 0 => true,
            ReplicaHealth::Healthy | ReplicaHealth::Proven | ReplicaHealth::Unknown => return None,
        };
        let mut change = change.clone();
        if let ChangeKind::Place { to } | ChangeKind::Move { to, .. } = &mut change.kind {
            // The replica may have got another revision since the target was decided.
            to.revision = state.placed.get(&change.replica).map_or(record.target, |current| current.revision);
        }
        Some(Move { change, serves })
    }

    /// Returns true if `replica` could move now.
    pub(super) fn has(&self, replica: &ReplicaId) -> bool {
        self.moves.iter().any(|one| one.change.replica == *replica)
    }

    /// Returns moves that lead to a placement without further changes. It tries all allowed moves at once, and then one
    /// by one.
    pub(super) fn step(self, state: &State, planner: &mut IncrementalPlanner) -> Vec<Change> {
        let mut allowed = self.allowed.clone();
        let first = self.moves.iter().filter(|one| one.take(&mut allowed)).map(|one| one.change.clone());
        if let Some(changes) = planner.fitting(state, &first.collect::<Vec<_>>()) {
            return changes;
        }
        let mut allowed = self.allowed;
        let mut step = Vec::new();
        for one in self.moves {
            let mut left = allowed.clone();
            if !one.take(&mut left) {
                continue;
            }
            step.push(one.change);
            match planner.fitting(state, &step) {
                Some(fitting) => (step, allowed) = (fitting, left),
                None => {
                    step.pop();
                }
            }
        }
        step
    }
}

impl Move {
    /// Returns true if the move is allowed, and then counts it against the replicas that may be taken down.
    fn take(&self, allowed: &mut BTreeMap<ServiceName, u32>) -> bool {
        match allowed.get_mut(&self.change.replica.service) {
            _ if !self.serves => true,
            Some(allowed) if *allowed > 0 => {
                *allowed -= 1;
                true
            }
            _ => false,
        }
    }
}
