//! Early failover of an unreachable node's replicas before its lease expires, and its reversal.

use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, NodeEvent};
use crate::state::{Effect, NotFound, Rejection, State};

/// The replicas that were started elsewhere because their node is unreachable.
///
/// The node gets no new config meanwhile. So after a brief partition, its replicas are still running when the evacuation is reverted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuation {
    /// The evacuated replicas' original assignments on the unreachable node.
    pub replicas: BTreeMap<ReplicaId, Assignment>,
}

impl State {
    /// Returns true if these changes would pass validation.
    pub(crate) fn allows(&self, changes: &[Change]) -> bool {
        self.check(changes).is_ok()
    }

    /// Marks `node` as unreachable and executes `changes`, which move replicas away from it.
    pub(in crate::state) fn evacuate(
        &mut self,
        version: StateVersion,
        (at, seen): (Timestamp, StateVersion),
        node: Name,
        changes: Vec<Change>,
    ) -> Result<Effect, Rejection> {
        self.nodes.get(&node).ok_or_else(|| NotFound::Node(node.clone()))?;
        self.check_basis(seen)?;
        self.check(&changes)?;
        let leaves = |change: &&Change| matches!(&change.kind, ChangeKind::Move { from, .. } if *from == node);
        let place = |change: &Change| Some((change.replica.clone(), self.placed.get(&change.replica)?.clone()));
        let replicas = changes.iter().filter(leaves).filter_map(place).collect();
        self.unreachable.insert(node.clone(), Evacuation { replicas });
        self.log(at, EventDetails::Node { node, event: NodeEvent::Unreachable });
        self.place(version, at, seen, changes)?;
        Ok(Effect::Basis)
    }

    /// Ends the evacuation of `node` and executes `changes`, which move replicas back to it.
    pub(in crate::state) fn revert_evacuation(
        &mut self,
        version: StateVersion,
        (at, seen): (Timestamp, StateVersion),
        node: Name,
        changes: Vec<Change>,
    ) -> Result<Effect, Rejection> {
        self.check_basis(seen)?;
        self.check(&changes)?;
        if self.unreachable.remove(&node).is_none() {
            return Ok(Effect::Nothing);
        }
        self.log(at, EventDetails::Node { node, event: NodeEvent::Reachable });
        self.place(version, at, seen, changes)?;
        Ok(Effect::Basis)
    }
}
