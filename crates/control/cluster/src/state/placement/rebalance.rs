use icefield_api::{RebalanceStatus, Reservation, StateVersion};
use icefield_placement::{Change, ChangeKind};
use icefield_spec::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::event::{EventBatch, EventDetails, RebalanceEvent};
use crate::state::{Effect, PlaceRejection, RebalanceStep, Rejection, ReleaseCause, State};

/// A rebalance in progress: moves to a better layout, a few at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalance {
    /// The time when it started.
    pub started: Timestamp,
    /// The total number of planned moves.
    pub moves: u32,
    /// The number of replicas that have moved.
    pub done: u32,
    /// The moves that are left. Their replicas are still where they were at the start.
    pub left: Vec<Change>,
}

impl Rebalance {
    /// Returns the progress.
    pub fn status(&self) -> RebalanceStatus {
        let left = u32::try_from(self.left.len()).unwrap_or(u32::MAX);
        RebalanceStatus { started: self.started, moves: self.moves, left }
    }
}

impl State {
    pub(in crate::state) fn rebalance(&mut self, at: Timestamp, step: RebalanceStep) -> Result<Effect, Rejection> {
        match step {
            RebalanceStep::Start { seen, changes, reservations } => {
                self.start_rebalance(at, seen, changes, reservations)
            }
            RebalanceStep::Hold { seen, reservations } => self.hold_reservations(at, seen, reservations),
            RebalanceStep::Release { cause } => Ok(self.release_reservations(at, cause)),
            RebalanceStep::End { reason } => {
                let mut events = EventBatch::new(at);
                let ended = self.end_rebalance(Some(reason), &mut events);
                self.log_all(events);
                if self.reservations.held().next().is_some() {
                    return Ok(self.release_reservations(at, ReleaseCause::Stopped));
                }
                let effect = self.reservations.clear();
                Ok(if ended && effect == Effect::Nothing { Effect::Noted } else { effect })
            }
        }
    }

    fn start_rebalance(
        &mut self,
        at: Timestamp,
        seen: StateVersion,
        changes: Vec<Change>,
        reservations: Vec<Reservation>,
    ) -> Result<Effect, Rejection> {
        if self.rebalance.is_some() {
            return Err(PlaceRejection::Rebalancing.into());
        }
        self.check_basis(seen)?;
        self.check(&changes)?;
        if let Some(change) = changes.iter().find(|change| !is_step(change)) {
            return Err(PlaceRejection::NotAMove { replica: change.replica.clone() }.into());
        }
        let released = self.reservations.clear();
        if changes.is_empty() && reservations.is_empty() {
            return Ok(released);
        }
        self.reservations.planned = reservations;
        let effect = if released == Effect::Basis { Effect::Basis } else { Effect::Noted };
        if changes.is_empty() {
            return Ok(effect);
        }
        let moves = u32::try_from(changes.len()).unwrap_or(u32::MAX);
        self.rebalance = Some(Rebalance { started: at, moves, done: 0, left: changes });
        self.log(at, EventDetails::Rebalance(RebalanceEvent::Started { moves }));
        Ok(effect)
    }

    /// Drops the moves that are done, and those whose replicas have gone elsewhere since.
    pub(in crate::state) fn update_rebalance(&mut self, events: &mut EventBatch) {
        let Some(rebalance) = &mut self.rebalance else { return };
        let placed = &self.placed;
        rebalance.left.retain(|change| {
            let node = placed.get(&change.replica).map(|assignment| &assignment.node);
            let (from, to) = match &change.kind {
                ChangeKind::Place { to } => (None, to),
                ChangeKind::Move { from, to } => (Some(from), to),
                ChangeKind::Replace { .. } | ChangeKind::Remove { .. } => return false,
            };
            rebalance.done += u32::from(node == Some(&to.node));
            node == from
        });
        if rebalance.left.is_empty() {
            let done = rebalance.done;
            let moves = rebalance.moves;
            self.rebalance = None;
            events.add(EventDetails::Rebalance(RebalanceEvent::Done { done, moves }));
        }
    }

    /// Ends the rebalance early, for a `reason` or because another spec was applied. Returns false if none is
    /// in progress.
    pub(in crate::state) fn end_rebalance(&mut self, reason: Option<String>, events: &mut EventBatch) -> bool {
        let Some(rebalance) = self.rebalance.take() else { return false };
        let left = rebalance.left.len() as u64;
        let moves = rebalance.moves;
        events.add(EventDetails::Rebalance(RebalanceEvent::Ended { left, moves, reason }));
        true
    }
}

/// Returns true if a change only chooses a node.
fn is_step(change: &Change) -> bool {
    matches!(change.kind, ChangeKind::Place { .. } | ChangeKind::Move { .. })
}

#[cfg(test)]
mod tests {
    use icefield_placement::{Assignment, Change, ChangeKind};

    use crate::state::sample::{Sample, assignment, name, rejection_message, replica, spec, time, version};
    use crate::state::{Applied, Command, RebalanceStep};

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    fn to_n3(text: &str, from: &str) -> Change {
        let to: Assignment = assignment("n3", "a");
        Change { replica: replica(text), kind: ChangeKind::Move { from: name(from), to }, reason: "better".into() }
    }

    fn start(sample: &mut Sample, changes: Vec<Change>) -> Applied {
        let seen = sample.state.version;
        sample.command(Command::Rebalance {
            at: time(5),
            step: RebalanceStep::Start { seen, changes, reservations: Vec::new() },
        })
    }

    fn started() -> Sample {
        let mut sample = Sample::with(&NODES, &spec(&NODES, &[("web", "a", 3)]));
        for (text, node) in [("web/0", "n1"), ("web/1", "n1"), ("web/2", "n2")] {
            sample.place(text, node);
        }
        let applied = start(&mut sample, vec![to_n3("web/0", "n1"), to_n3("web/2", "n2")]);
        assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
        sample
    }

    fn place(sample: &mut Sample, change: Change) {
        let seen = sample.state.version;
        sample.done(Command::Place { at: time(6), seen, changes: vec![change] });
    }

    #[test]
    fn is_done_when_all_have_moved() {
        let mut sample = started();
        assert_eq!(sample.last_message(), "started: 2 moves");
        let basis = sample.state.basis;
        assert!(basis < sample.state.version, "it changes nothing yet that placement is decided from");
        place(&mut sample, to_n3("web/2", "n2"));
        let status = sample.state.rebalance.as_ref().unwrap().status();
        assert_eq!((status.moves, status.left, status.started), (2, 1, time(5)));
        place(&mut sample, to_n3("web/0", "n1"));
        assert_eq!((sample.last_message().as_str(), &sample.state.rebalance), ("done: 2 moves", &None));
    }

    #[test]
    fn what_the_placement_has_overtaken_is_dropped() {
        let mut sample = started();
        sample.remove("web/2");
        assert_eq!(sample.state.rebalance.as_ref().unwrap().left.len(), 1);
        place(&mut sample, to_n3("web/0", "n1"));
        assert_eq!(sample.last_message(), "done: 1 of 2 moves; the others were no longer needed");
    }

    #[test]
    fn another_spec_ends_it() {
        let mut sample = started();
        sample.apply(&spec(&NODES, &[("web", "a", 2)]));
        assert_eq!(sample.state.rebalance, None);
        assert_eq!(sample.last_message(), "aborted with 2 of 2 moves remaining: a new spec was applied");
        let end = || Command::Rebalance { at: time(7), step: RebalanceStep::End { reason: "stopped".into() } };
        assert!(matches!(sample.command(end()), Applied::Unchanged(_)));
    }

    #[test]
    fn rejects_a_second_one_and_what_no_longer_fits() {
        let mut sample = started();
        let second = start(&mut sample, vec![to_n3("web/1", "n1")]);
        assert!(rejection_message(second).starts_with("a rebalance is already in progress"));
        sample.done(Command::Rebalance { at: time(7), step: RebalanceStep::End { reason: "stopped".into() } });
        assert_eq!(sample.last_message(), "aborted with 2 of 2 moves remaining: stopped");
        assert!(rejection_message(start(&mut sample, vec![to_n3("web/1", "n2")])).contains("is on n1, not on n2"));
        let replace = Change { kind: ChangeKind::Replace { to: assignment("n1", "a") }, ..to_n3("web/1", "n1") };
        assert!(
            rejection_message(start(&mut sample, vec![replace]))
                .contains("can only move web/1, not change it in place")
        );
        let late =
            RebalanceStep::Start { seen: version(1), changes: vec![to_n3("web/1", "n1")], reservations: Vec::new() };
        assert!(
            rejection_message(sample.command(Command::Rebalance { at: time(8), step: late }))
                .contains("changed its inputs; try again")
        );
    }
}
