use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{ServiceName, Timestamp};

use super::budget::DisruptionBudget;
use super::desired_replicas::DesiredReplicas;
use super::holders::permitted_changes;
use super::incremental_planner::IncrementalPlanner;
use super::replica_view::ReplicaHealth;
use crate::observe::Observations;
use crate::{Command, State};

/// The moves that currently fit within their services' availability limits.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SafeMoves {
    basis: StateVersion,
    moves: Vec<Move>,
    /// The number of replicas of each service that may be taken down.
    allowed: BTreeMap<ServiceName, usize>,
    /// True if other moves may become possible later.
    pub(super) waits: bool,
}

#[derive(Debug, Clone, PartialEq)]
struct Move {
    change: Change,
    /// True if the move counts against the budget.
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
        let mut budget = DisruptionBudget::new(state, seen, wanted, now);
        for change in changes {
            match possible.evaluate(state, &mut budget, change) {
                Some(change) => possible.moves.push(change),
                None => possible.waits = true,
            }
        }
        possible.moves.sort_by_cached_key(|one| budget.view(&one.change.replica).is_active());
        possible
    }

    /// Returns the move for a change; `None` if it must wait.
    fn evaluate(&mut self, state: &State, budget: &mut DisruptionBudget<'_>, change: &Change) -> Option<Move> {
        let name = &change.replica.service;
        state.spec.as_deref()?.services.get(name)?;
        let record = state.services.get(name)?;
        let serves = if state.is_force_drained(&change.replica) {
            false
        } else {
            budget.check_no_rollout(name).ok()?;
            let allowed = *self.allowed.entry(name.clone()).or_insert_with(|| budget.left(name));
            match budget.view(&change.replica).health {
                // A replica that does not serve can move at any time.
                ReplicaHealth::Down | ReplicaHealth::Unplaced => false,
                ReplicaHealth::Healthy | ReplicaHealth::Ready if allowed > 0 => true,
                ReplicaHealth::Healthy | ReplicaHealth::Ready | ReplicaHealth::Unknown => return None,
            }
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
                Some(fitting) => {
                    step = fitting;
                    allowed = left;
                }
                None => {
                    step.pop();
                }
            }
        }
        step
    }
}

/// Queued moves, cached by the key `K`, which must cover all of their inputs.
#[derive(Debug, Default)]
pub(super) struct PendingMoves<K> {
    from: Option<K>,
    changes: Vec<Change>,
    /// The moves that were possible the last time, so that the same ones are not retried.
    tried: SafeMoves,
}

impl<K: PartialEq> PendingMoves<K> {
    /// Recomputes the moves, unless they are cached for the key `from`.
    pub(super) fn update(&mut self, from: K, decide: impl FnOnce() -> Vec<Change>) {
        if self.from.as_ref() != Some(&from) {
            self.from = Some(from);
            self.changes = decide();
        }
    }

    /// Returns the command with at most `most` of the moves, if any can be made now.
    pub(super) fn step(
        &mut self,
        state: &State,
        seen: &Observations,
        planner: &mut IncrementalPlanner,
        most: usize,
        now: Timestamp,
    ) -> Option<Command> {
        let possible = SafeMoves::new(state, seen, planner.desired_replicas(), &self.changes, now);
        if self.tried == possible {
            return None;
        }
        self.tried.clone_from(&possible);
        let mut changes = possible.step(state, planner);
        if changes.len() > most {
            changes = planner.fitting(state, &changes[..most])?;
        }
        let changes = permitted_changes(state, changes);
        (!changes.is_empty()).then_some(Command::Place { at: now, seen: state.version, changes })
    }
}

impl Move {
    /// Returns true if the move is allowed, and then counts it against the replicas that may be taken down.
    fn take(&self, allowed: &mut BTreeMap<ServiceName, usize>) -> bool {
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
