use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{Revision, ServiceName, Timestamp};
use serde::Serialize;

use super::budget::DisruptionBudget;
use super::controllers::Pass;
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
    waits: bool,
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
    fn step(self, state: &State, planner: &mut IncrementalPlanner) -> Vec<Change> {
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

/// The purposes for which running replicas move to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MoveKind {
    Drain,
    Resize,
    Risk,
    Rebalance,
    Spread,
    Overload,
}

impl MoveKind {
    /// Returns the maximum number of moves in one command, besides the limits of their services.
    const fn max_per_step(self) -> usize {
        match self {
            Self::Drain | Self::Resize | Self::Rebalance | Self::Spread => usize::MAX,
            // The prediction may be wrong, so it must not cause a burst of restarts.
            Self::Risk => 4,
            // The candidates are alternatives, and each changes the loads that the others were chosen by.
            Self::Overload => 1,
        }
    }
}

/// The planned moves of one kind.
#[derive(Debug, Default)]
pub(super) struct PendingMoves {
    /// The hash of what they were planned from.
    inputs: Option<Revision>,
    changes: Vec<Change>,
    /// The moves that were possible the last time, so that the same ones are not retried.
    tried: SafeMoves,
}

/// The reason why no replica moves now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoMove {
    /// Moves wait for a disruption budget or a rollout, or nothing has changed since the last attempt.
    Waiting,
    /// No move waits, and none of them fits.
    Impossible,
}

impl Pass<'_> {
    /// Returns the command with the next moves of `kind`.
    ///
    /// The rules are those of a rollout, which takes precedence: a serving replica moves only within its service's `max_unavailable`, and
    /// counts as serving again after it has been healthy for long enough. Every step leaves a converged placement.
    ///
    /// `plan` returns all desired moves. It is called again only when the state's basis, the suspect nodes or `inputs` have changed.
    pub(super) fn move_replicas(
        &mut self,
        kind: MoveKind,
        inputs: impl Serialize,
        plan: impl FnOnce(&mut IncrementalPlanner) -> Vec<Change>,
    ) -> Result<Command, NoMove> {
        let Self { state, seen, now, .. } = *self;
        let pending = self.memory.moves.entry(kind).or_default();
        let inputs = Revision::of(&(state.basis, &seen.health().suspects, inputs));
        if pending.inputs.replace(inputs) != Some(inputs) {
            pending.changes = plan(self.planner);
        }
        let possible = SafeMoves::new(state, seen, self.planner.desired_replicas(), &pending.changes, now);
        if pending.tried == possible {
            return Err(NoMove::Waiting);
        }
        pending.tried.clone_from(&possible);
        let none = if possible.waits { NoMove::Waiting } else { NoMove::Impossible };
        let mut changes = possible.step(state, self.planner);
        if changes.len() > kind.max_per_step() {
            changes = self.planner.fitting(state, &changes[..kind.max_per_step()]).ok_or(none)?;
        }
        let mut changes = permitted_changes(state, changes);
        if changes.is_empty() {
            return Err(none);
        }
        seen.avoid_released_ports(state, &mut changes, now);
        Ok(Command::Place { at: now, seen: state.version, changes })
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
