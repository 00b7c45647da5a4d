use icefield_api::{LeftReason, StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::VolumeFolder;
use icefield_spec::{Millis, Name, ReplicaIndex, Timestamp};
use serde::{Deserialize, Serialize};

use super::event::{EventDetails, VolumeEvent};
use super::{Effect, MoveEnd, Refusal, State, VolumeRefusal};

/// A user's action on volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeStep {
    /// Lets their owner start elsewhere, with empty volumes.
    Release {
        /// The owner.
        owner: VolumeOwner,
    },
    /// Selects volumes that were left behind: their owner gets these back when it is declared again, and not newer ones
    /// elsewhere.
    Use {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
        /// The namespace of the volumes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        namespace: Option<Name>,
    },
    /// Begins to remove volumes that were left behind. Nothing may use them from now on.
    Remove {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
        /// The namespace of the volumes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        namespace: Option<Name>,
    },
    /// Records that the volumes were removed.
    Removed {
        /// The owner.
        owner: VolumeOwner,
        /// The node.
        node: Name,
        /// The namespace of the volumes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        namespace: Option<Name>,
    },
    /// Begins to move a replica's volumes to another node.
    Move {
        /// The owner.
        owner: VolumeOwner,
        /// The other node.
        node: Name,
    },
    /// Completes a move: the other node has a copy of the volumes.
    Moved {
        /// The replica.
        replica: ReplicaId,
        /// The folder of the copy.
        folder: VolumeFolder,
    },
    /// Gives up a move.
    Abandon {
        /// The replica.
        replica: ReplicaId,
        /// The folder that the move was to copy into.
        folder: VolumeFolder,
        /// The reason.
        reason: MoveEnd,
        /// True if the copy is complete.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        copied: bool,
    },
}

impl State {
    /// Carries out a user's action on volumes, or a step of their move.
    pub(super) fn volume_step(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        step: VolumeStep,
    ) -> Result<Effect, Refusal> {
        match step {
            VolumeStep::Move { owner, node } => self.begin_move(version, at, &owner, node),
            VolumeStep::Moved { replica, folder } => Ok(self.complete_move(version, at, &replica, &folder)),
            VolumeStep::Abandon { replica, folder, reason, copied } => {
                Ok(self.abandon_move(at, &replica, &folder, (reason, copied)))
            }
            VolumeStep::Release { owner } => self.release_volumes(at, &owner),
            VolumeStep::Use { owner, node, namespace } => self.use_volumes(at, &owner, &node, namespace.as_ref()),
            VolumeStep::Remove { owner, node, namespace } => {
                let Some(volume) = self.left.find_mut(&owner, &node, namespace.as_ref()) else {
                    return Err(self.not_left(&owner, &node).into());
                };
                if std::mem::replace(&mut volume.removing, true) {
                    return Ok(Effect::Nothing);
                }
                Ok(Effect::Noted)
            }
            VolumeStep::Removed { owner, node, namespace } => {
                if self.left.find(&owner, &node, namespace.as_ref()).is_none_or(|volume| !volume.removing) {
                    return Ok(Effect::Nothing);
                }
                self.left.forget(&owner, &node, namespace.as_ref());
                self.log(at, EventDetails::Volume(VolumeEvent::Removed { owner, node }));
                Ok(Effect::Noted)
            }
        }
    }

    /// Returns the reason for which `owner` has no volumes on `node` that could be removed or used again.
    fn not_left(&self, owner: &VolumeOwner, node: &Name) -> VolumeRefusal {
        let replica = ReplicaId::new(owner.service.clone(), owner.index.unwrap_or(ReplicaIndex::new(0)));
        let is_used = self.ties.get(&replica) == Some(node) && self.is_job(&owner.service) == owner.index.is_none();
        let owner = owner.clone();
        let node = node.clone();
        if is_used { VolumeRefusal::InUse { owner, node } } else { VolumeRefusal::NotLeft { owner, node } }
    }

    fn use_volumes(
        &mut self,
        at: Timestamp,
        owner: &VolumeOwner,
        node: &Name,
        namespace: Option<&Name>,
    ) -> Result<Effect, Refusal> {
        if self.left.find(owner, node, namespace).is_none_or(|volume| volume.removing) {
            return Err(self.not_left(owner, node).into());
        }
        let replica = ReplicaId::new(owner.service.clone(), owner.index.unwrap_or(ReplicaIndex::new(0)));
        let is_declared = match owner.index {
            Some(_) => self.declares_replica(&replica),
            None => self.is_job(&owner.service),
        };
        if is_declared {
            return Err(VolumeRefusal::HasOthers { owner: owner.clone() }.into());
        }
        // An owner gets its newest volumes back.
        let newest = self.left.iter().filter(|(other, _)| other == owner).map(|(_, volume)| volume.since).max();
        if let Some(volume) = self.left.find_mut(owner, node, namespace) {
            volume.since = newest.map_or(at, |newest| at.max(newest + Millis::new(1)));
            volume.reason = LeftReason::ScaledDown;
        }
        self.log(at, EventDetails::Volume(VolumeEvent::Chosen { owner: owner.clone(), node: node.clone() }));
        Ok(Effect::Noted)
    }

    fn release_volumes(&mut self, at: Timestamp, owner: &VolumeOwner) -> Result<Effect, Refusal> {
        let replica = ReplicaId::new(owner.service.clone(), owner.index.unwrap_or(ReplicaIndex::new(0)));
        let is_job = self.is_job(&owner.service);
        let is_daemon = self.spec.iter().filter_map(|spec| spec.services.get(&owner.service)).any(|one| one.daemon);
        if is_daemon {
            return Err(VolumeRefusal::Daemon { owner: owner.clone() }.into());
        }
        let Some(node) = self.ties.get(&replica).filter(|_| is_job == owner.index.is_none()).cloned() else {
            return Err(VolumeRefusal::NotTied { owner: owner.clone() }.into());
        };
        let stays = self.nodes.get(&node).is_some_and(|record| !record.lost && !record.draining && !record.removed);
        let is_own = |placed: &ReplicaId| placed.service == owner.service && (is_job || *placed == replica);
        if stays && self.placed.on_node(node.as_str()).any(|(placed, _)| is_own(placed)) {
            return Err(VolumeRefusal::Running { owner: owner.clone(), node }.into());
        }
        if let Some(one) = self.moves.get(&replica) {
            return Err(VolumeRefusal::Moving { owner: owner.clone(), to: one.to.clone() }.into());
        }
        self.leave_volumes(at, &replica, &node, LeftReason::Released);
        self.ties.release(&replica);
        self.disown_volumes(&replica);
        self.log(at, EventDetails::Volume(VolumeEvent::Released { owner: owner.clone(), node }));
        Ok(Effect::Basis)
    }
}
