//! Moves of volumes to another node.
//!
//! The node that has the volumes stops their replica, and the other one copies them into a folder of its own. The replica
//! stays tied to the first node until the copy is complete. So there is one authoritative copy at any time, and a move
//! that is given up changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{CopyFailure, LeftReason, StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::{NodePlan, VolumeFetch, VolumeFolder, VolumeSend};
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::event::{EventDetails, VolumeEvent};
use super::{Effect, Refusal, State, VolumeRefusal};

/// The moves of volumes that are under way, by replica.
pub type VolumeMoves = BTreeMap<ReplicaId, VolumeMove>;

/// A move of a replica's volumes. The node that has them is the one that the replica is tied to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The node that gets them.
    pub to: Name,
    /// The folder of the copy. No other copy has the same name, so it also identifies the move.
    pub folder: VolumeFolder,
    /// The time when the move began.
    pub since: Timestamp,
}

/// A reason why a move was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveEnd {
    /// A user cancelled it.
    Cancelled,
    /// The other node was lost, removed, or is no longer declared.
    TargetGone,
    /// The replica no longer fits on the other node.
    NoRoom,
    /// The volumes could not be copied.
    NotCopied(CopyFailure),
}

impl State {
    /// Begins to move the volumes of `owner` to another node.
    pub(super) fn begin_move(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        owner: &VolumeOwner,
        to: Name,
    ) -> Result<Effect, Refusal> {
        let (replica, from) = self.check_move(owner, &to)?;
        if self.moves.contains_key(&replica) {
            return Ok(Effect::Nothing);
        }
        let folder = VolumeFolder::of(&replica, self.volumes_of(&replica)).numbered(version.get());
        self.moves.insert(replica, VolumeMove { to: to.clone(), folder, since: at });
        self.refresh([&from, &to]);
        self.log(at, EventDetails::Volume(VolumeEvent::MoveBegun { owner: owner.clone(), from, to }));
        Ok(Effect::Basis)
    }

    /// Checks that the volumes of `owner` can move to the node `to`, apart from the rules of placement. Returns the
    /// replica and the node that has them.
    ///
    /// # Errors
    /// They cannot, or move elsewhere already.
    pub(crate) fn check_move(&self, owner: &VolumeOwner, to: &Name) -> Result<(ReplicaId, Name), VolumeRefusal> {
        let id = || owner.clone();
        let node = || to.clone();
        let Some(index) = owner.index else { return Err(VolumeRefusal::OfJob { owner: id() }) };
        let replica = ReplicaId::new(owner.service.clone(), index);
        let is_daemon = self.declared_service(&owner.service).is_some_and(|service| service.daemon);
        if is_daemon {
            return Err(VolumeRefusal::Daemon { owner: id() });
        }
        let from = self.ties.get(&replica).filter(|_| !self.is_job(&owner.service));
        let from = from.ok_or_else(|| VolumeRefusal::NotTied { owner: id() })?;
        if let Some(other) = self.moves.get(&replica).filter(|other| other.to != *to) {
            return Err(VolumeRefusal::Moving { owner: id(), to: other.to.clone() });
        }
        if from == to {
            return Err(VolumeRefusal::AlreadyThere { owner: id(), node: node() });
        }
        for end in [from, to] {
            let record = self.nodes.get(end).filter(|record| !record.removed && self.declares(end.as_str()));
            let record = record.ok_or_else(|| VolumeRefusal::NoSuchNode { node: end.clone() })?;
            if record.lost {
                return Err(VolumeRefusal::NodeLost { node: end.clone() });
            }
        }
        if self.left.find(owner, to, self.volumes_of(&replica)).is_some() {
            return Err(VolumeRefusal::LeftThere { owner: id(), node: node() });
        }
        Ok((replica, from.clone()))
    }

    /// Returns the state as if the volumes of `replica` were on the node `to`, for the decision whether it can run there.
    pub(crate) fn with_volumes_on(&self, replica: &ReplicaId, to: &Name) -> Self {
        let mut next = self.clone();
        next.placed.remove(next.version, replica);
        next.ties.release(replica);
        next.ties.tie(replica, to);
        next
    }

    /// Ties `replica` to the node that has a complete copy of its volumes. The original is left behind.
    pub(super) fn complete_move(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        replica: &ReplicaId,
        folder: &VolumeFolder,
    ) -> Effect {
        let Some(VolumeMove { to, folder, .. }) = self.take_move(replica, folder) else { return Effect::Nothing };
        let Some(from) = self.ties.get(replica).cloned() else { return Effect::Nothing };
        self.leave_volumes(at, replica, &from, LeftReason::Moved);
        if self.placed.get(replica).is_some() {
            self.hold_removed(replica, &from);
            self.placed.remove(version, replica);
        }
        self.ties.release(replica);
        self.ties.tie(replica, &to);
        self.give_volumes(replica, self.volumes_of(replica).cloned(), Some(folder));
        self.forget_units(&BTreeSet::from([replica.service.clone()]));
        self.refresh([&from, &to]);
        self.log(at, EventDetails::Volume(VolumeEvent::Moved { owner: owner_of(replica), from, to }));
        Effect::Basis
    }

    /// Gives up a move. The replica goes on with its volumes where they are. `copied` is true if the copy is complete, so
    /// that it takes up space on the other node.
    pub(super) fn abandon_move(
        &mut self,
        at: Timestamp,
        replica: &ReplicaId,
        folder: &VolumeFolder,
        (reason, copied): (MoveEnd, bool),
    ) -> Effect {
        let Some(VolumeMove { to, folder, .. }) = self.take_move(replica, folder) else { return Effect::Nothing };
        let Some(from) = self.ties.get(replica).cloned() else { return Effect::Nothing };
        if copied {
            self.leave_copy(at, replica, &to, folder);
        }
        self.refresh([&from, &to]);
        self.log(at, EventDetails::Volume(VolumeEvent::MoveAbandoned { owner: owner_of(replica), from, to, reason }));
        Effect::Basis
    }

    fn take_move(&mut self, replica: &ReplicaId, folder: &VolumeFolder) -> Option<VolumeMove> {
        self.moves.get(replica).filter(|one| one.folder == *folder)?;
        self.moves.remove(replica)
    }

    /// Returns the nodes that volumes move from and to. Their plans must be renewed after a change that may end a move.
    pub(super) fn moving_nodes(&self) -> BTreeSet<Name> {
        let ends = self.moves.iter().flat_map(|(replica, one)| [Some(&one.to), self.ties.get(replica)]);
        ends.flatten().cloned().collect()
    }

    /// Ends the moves of replicas that are no longer tied to a node.
    pub(super) fn end_untied_moves(&mut self) {
        let ties = &self.ties;
        self.moves.retain(|replica, _| ties.get(replica).is_some());
    }

    /// Writes the volumes that `plan`'s node sends or fetches into the plan.
    pub(super) fn plan_moves(&self, plan: &mut NodePlan) {
        for (replica, VolumeMove { to, folder, .. }) in &self.moves {
            let Some(from) = self.ties.get(replica) else { continue };
            let source = self.folder_of(replica);
            if *from == plan.node {
                plan.sends.insert(replica.clone(), VolumeSend { folder: source, to: to.clone() });
            } else if *to == plan.node {
                let url = self.nodes.get(from).map(|record| record.api.clone()).unwrap_or_default();
                let fetch = VolumeFetch { from: from.clone(), url, source, folder: folder.clone() };
                plan.fetches.insert(replica.clone(), fetch);
            }
        }
    }
}

fn owner_of(replica: &ReplicaId) -> VolumeOwner {
    VolumeOwner { service: replica.service.clone(), index: Some(replica.index) }
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;
    use icefield_spec::{Spec, Volume};

    use super::*;
    use crate::state::sample::{Sample, name, refusal, replica, spec, time};
    use crate::state::{Applied, Command, VolumeStep};

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    fn database(replicas: u32) -> Spec {
        let mut spec = spec(&NODES, &[("db", "a", replicas)]);
        spec.services.get_mut("db").unwrap().unit.volumes.insert(name("data"), Volume::default());
        spec
    }

    fn placed() -> Sample {
        let mut sample = Sample::with(&NODES, &database(1));
        sample.place("db/0", "n1");
        sample
    }

    fn step(step: VolumeStep) -> Command {
        Command::Volume { at: time(9), step }
    }

    fn to(node: &str) -> Command {
        step(VolumeStep::Move { owner: "db/0".parse().unwrap(), node: name(node) })
    }

    fn folder(sample: &Sample) -> VolumeFolder {
        sample.state.moves[&replica("db/0")].folder.clone()
    }

    fn plan(sample: &Sample, node: &str) -> NodePlan {
        let generation = sample.state.node_plan(&name(node)).unwrap();
        assert_eq!(generation.hash, generation.plan.hash(), "{node} is told of the change");
        generation.plan
    }

    #[test]
    fn the_replica_is_tied_to_the_node_with_the_only_complete_copy() {
        let mut sample = placed();
        sample.done(to("n2"));
        assert!(matches!(sample.command(to("n2")), Applied::Unchanged(_)), "it is under way");
        let copy = folder(&sample);
        assert_eq!(plan(&sample, "n1").sends[&replica("db/0")].to, "n2");
        let fetch = plan(&sample, "n2").fetches[&replica("db/0")].clone();
        assert_eq!((fetch.from.as_str(), fetch.source.as_str(), &fetch.folder), ("n1", "db-0", &copy));
        assert_eq!(sample.state.tied_to(&replica("db/0")), Some(&name("n1")));

        sample.done(step(VolumeStep::Moved { replica: replica("db/0"), folder: copy.clone() }));
        assert_eq!(sample.state.tied_to(&replica("db/0")), Some(&name("n2")));
        assert!(sample.state.placed.get(&replica("db/0")).is_none() && sample.state.moves.is_empty());
        assert!(plan(&sample, "n1").sends.is_empty() && plan(&sample, "n2").fetches.is_empty());
        sample.place("db/0", "n2");
        assert_eq!(plan(&sample, "n2").replicas[&replica("db/0")].folder, Some(copy));
        let back = "db/0 has left older volumes on n1; `icefield volume remove db/0 n1` deletes them";
        assert_eq!(refusal(sample.command(to("n1"))), back);
        let text = serde_json::to_string(&sample.state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&text).unwrap(), sample.state);
    }

    #[test]
    fn a_copy_of_a_move_that_was_given_up_is_never_used() {
        let mut sample = placed();
        sample.done(to("n2"));
        let first = folder(&sample);
        let abandon = |folder: &VolumeFolder, copied| {
            let (replica, folder, reason) = (replica("db/0"), folder.clone(), MoveEnd::NoRoom);
            step(VolumeStep::Abandon { replica, folder, reason, copied })
        };
        sample.done(abandon(&first, false));
        sample.done(to("n2"));
        let second = folder(&sample);
        assert_ne!(first, second);
        let late = step(VolumeStep::Moved { replica: replica("db/0"), folder: first });
        assert!(matches!(sample.command(late), Applied::Unchanged(_)));
        sample.done(abandon(&second, true));
        assert_eq!(sample.state.tied_to(&replica("db/0")), Some(&name("n1")));
        let left = sample.state.left.iter().map(|(_, left)| left.folder.clone()).collect::<Vec<_>>();
        assert_eq!(left, [Some(second)], "a person can delete it");
    }

    #[test]
    fn what_cannot_move_is_refused() {
        let mut sample = placed();
        assert_eq!(refusal(sample.command(to("n1"))), "the volumes of db/0 are on n1 already");
        assert!(refusal(sample.command(to("n9"))).starts_with("no node n9 is declared"));
        sample.done(Command::Lease { at: time(1), node: name("n2"), lost: true, reason: String::new() });
        assert!(refusal(sample.command(to("n2"))).starts_with("n2 is lost"));
        sample.done(to("n3"));
        let release = step(VolumeStep::Release { owner: "db/0".parse().unwrap() });
        sample.done(Command::Node { at: time(1), node: name("n1"), action: NodeAction::Drain });
        assert!(refusal(sample.command(release)).starts_with("the volumes of db/0 are moving to n3"));
    }

    #[test]
    fn a_move_ends_with_its_replica() {
        let mut sample = placed();
        sample.done(to("n2"));
        sample.apply(&database(0));
        assert!(sample.state.moves.is_empty());
        assert!(plan(&sample, "n1").sends.is_empty() && plan(&sample, "n2").fetches.is_empty());
    }
}
