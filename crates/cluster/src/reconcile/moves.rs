use std::sync::Arc;

use icefield_api::CopyState;
use icefield_placement::{Exclusion, ReplicaId};
use icefield_spec::{Name, Timestamp};

use super::host::UnjoinedNodes;
use super::placing::solve;
use crate::observe::Observations;
use crate::state::{MoveEnd, VolumeMove, VolumeStep};
use crate::{Command, State};

/// Returns the commands that complete moves of volumes whose copy is done, and give up those that cannot succeed.
pub(super) fn due(state: &State, seen: &Observations, now: Timestamp) -> Vec<Command> {
    let steps = state.moves.iter().filter_map(|(replica, one)| step(state, seen, replica, one));
    steps.map(|step| Command::Volume { at: now, step }).collect()
}

fn step(state: &State, seen: &Observations, replica: &ReplicaId, one: &VolumeMove) -> Option<VolumeStep> {
    let id = replica.clone();
    let folder = one.folder.clone();
    let abandon =
        |reason, copied| Some(VolumeStep::Abandon { replica: id.clone(), folder: folder.clone(), reason, copied });
    let copy = seen.node(one.to.as_str()).and_then(|observed| observed.copy(&one.folder));
    let is_done = copy == Some(&CopyState::Done);
    let is_there = state.nodes.get(&one.to).is_some_and(|record| !record.lost && !record.removed);
    if !is_there || !state.declares(one.to.as_str()) {
        return abandon(MoveEnd::TargetGone, is_done);
    }
    match copy? {
        CopyState::Copying(_) => None,
        CopyState::Failed { reason } => abandon(MoveEnd::NotCopied(*reason), false),
        // Something else may have taken the room meanwhile.
        CopyState::Done if obstacles(state, replica, &one.to).is_some() => abandon(MoveEnd::NoRoom, true),
        CopyState::Done => Some(VolumeStep::Moved { replica: id, folder }),
    }
}

/// Returns the rules that keep `replica` off the node `to` if its volumes are there; `None` if it fits.
pub(crate) fn obstacles(state: &State, replica: &ReplicaId, to: &Name) -> Option<Arc<Vec<Exclusion>>> {
    let mut unplaced = solve(&state.with_volumes_on(replica, to), UnjoinedNodes::Absent).unplaced.into_iter();
    unplaced.find(|unplaced| unplaced.replica == *replica).map(|unplaced| unplaced.reasons)
}

#[cfg(test)]
mod tests {
    use icefield_api::{CopyFailure, Heartbeat, NodeAction, VolumeCopy};
    use icefield_spec::Volume;

    use super::*;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, replica, spec, time};

    /// Returns a state in which the volumes of db/0 move from n1 to n2.
    fn moving() -> Sample {
        let nodes = ["n1", "n2"];
        let mut declared = spec(&nodes, &[("db", "a", 1)]);
        declared.services.get_mut("db").unwrap().unit.volumes.insert(name("data"), Volume::default());
        let mut sample = Sample::with(&nodes, &declared);
        sample.place("db/0", "n1");
        let step = VolumeStep::Move { owner: "db/0".parse().unwrap(), node: name("n2") };
        sample.done(Command::Volume { at: time(1), step });
        sample
    }

    /// Returns the step that follows from what n2 says about the copy.
    fn next(sample: &Sample, state: CopyState) -> Option<VolumeStep> {
        let folder = sample.state.moves[&replica("db/0")].folder.clone();
        let mut seen = Observations::new(time(0));
        let copies = vec![VolumeCopy { folder, state }];
        seen.heartbeat(&name("n2"), Heartbeat { copies, ..heartbeat(vec![]) }, time(2));
        due(&sample.state, &seen, time(3)).pop().map(|command| match command {
            Command::Volume { step, .. } => step,
            other => panic!("{other:?}"),
        })
    }

    fn end(step: Option<VolumeStep>) -> (MoveEnd, bool) {
        match step {
            Some(VolumeStep::Abandon { reason, copied, .. }) => (reason, copied),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_move_is_over_when_the_other_node_has_a_complete_copy() {
        let sample = moving();
        assert_eq!(due(&sample.state, &Observations::new(time(0)), time(3)), []);
        assert_eq!(next(&sample, CopyState::Copying(Default::default())), None);
        assert!(matches!(next(&sample, CopyState::Done), Some(VolumeStep::Moved { .. })));
    }

    #[test]
    fn a_move_that_cannot_succeed_is_given_up() {
        let mut sample = moving();
        let reason = CopyFailure::DiskFull;
        assert_eq!(end(next(&sample, CopyState::Failed { reason })), (MoveEnd::NotCopied(reason), false));
        sample.done(Command::Node { at: time(1), node: name("n2"), action: NodeAction::Cordon });
        assert_eq!(end(next(&sample, CopyState::Done)), (MoveEnd::NoRoom, true));
        sample.done(Command::Lease { at: time(1), node: name("n2"), lost: true, reason: String::new() });
        let step = due(&sample.state, &Observations::new(time(0)), time(3)).pop();
        assert!(matches!(
            step,
            Some(Command::Volume { step: VolumeStep::Abandon { reason: MoveEnd::TargetGone, .. }, .. })
        ));
    }
}
