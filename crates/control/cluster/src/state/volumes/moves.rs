//! Moves of volumes to another node.
//!
//! The first node stops the replica and marks its copies as sent. The other one copies them with the next epoch. The replica stays
//! pinned to the first node until all copies are complete. If the move is aborted, the originals get the epoch after that. So the
//! disks alone tell which copy is the newest, even if the servers forget the move.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{CopyFailure, OrphanReason, StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::{Epoch, NodeConfig, Preparation, VolumeFetch, VolumeId, VolumeSend};
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Usage, VolumeRecord};
use crate::state::event::{EventBatch, EventDetails, VolumeEvent};
use crate::state::{Effect, Rejection, State, VolumeRejection};

/// The moves of volumes in progress, by replica.
pub type VolumeMoves = BTreeMap<ReplicaId, VolumeMove>;

/// A move of all attached volumes of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The version of the state that began the move. It tells the move apart from later ones.
    pub number: StateVersion,
    /// The source node.
    pub from: Name,
    /// The destination node.
    pub to: Name,
    /// The volumes, each with the epoch of its new copy.
    pub epochs: BTreeMap<VolumeId, Epoch>,
    /// The time when the move began.
    pub since: Timestamp,
}

/// The reason why a move was aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveAbort {
    /// A user cancelled it.
    Cancelled,
    /// The destination node was lost, removed, or is no longer declared.
    TargetGone,
    /// The replica no longer fits on the destination node.
    NoCapacity,
    /// The replica is gone, or has other volumes now.
    OwnerChanged,
    /// The volumes could not be copied.
    NotCopied(CopyFailure),
}

impl VolumeMove {
    pub(super) fn nodes(&self) -> [&Name; 2] {
        [&self.from, &self.to]
    }
}

impl State {
    pub(super) fn begin_move(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        owner: &VolumeOwner,
        to: Name,
    ) -> Result<Effect, Rejection> {
        let (replica, from) = self.check_move(owner, &to)?;
        if self.moves.contains_key(&replica) {
            return Ok(Effect::Nothing);
        }
        let epochs = self.volumes.attached(owner).map(|record| (record.id, record.epoch.next())).collect();
        self.moves
            .insert(replica, VolumeMove { number: version, from: from.clone(), to: to.clone(), epochs, since: at });
        self.log(at, EventDetails::Volume(VolumeEvent::MoveBegun { owner: owner.clone(), from, to }));
        Ok(Effect::Basis)
    }

    /// Checks that the volumes of `owner` can move to the node `to`, apart from the rules of placement. Returns the
    /// replica and the node that has them.
    ///
    /// # Errors
    /// They cannot, or move elsewhere already.
    pub(crate) fn check_move(&self, owner: &VolumeOwner, to: &Name) -> Result<(ReplicaId, Name), VolumeRejection> {
        let replica = owner.replica().ok_or_else(|| VolumeRejection::OfJob { owner: owner.clone() })?;
        if self.spec.as_ref().and_then(|spec| spec.services.get(&owner.service)).is_some_and(|service| service.daemon) {
            return Err(VolumeRejection::Daemon { owner: owner.clone() });
        }
        if self.recovery.is_some() {
            return Err(VolumeRejection::Recovering);
        }
        let from = self.volumes.pin(owner).ok_or_else(|| VolumeRejection::NoVolumes { owner: owner.clone() })?;
        if self.moves.get(&replica).is_none_or(|running| running.to != *to) {
            self.check_not_moving(owner)?;
        }
        if from == to {
            return Err(VolumeRejection::AlreadyThere { owner: owner.clone(), node: to.clone() });
        }
        if !self.declares(to.as_str()) {
            return Err(VolumeRejection::NoSuchNode { node: to.clone() });
        }
        for node in [from, to] {
            let record = self.nodes.get(node).filter(|record| !record.removed);
            if record.ok_or_else(|| VolumeRejection::NoSuchNode { node: node.clone() })?.lost {
                return Err(VolumeRejection::NodeLost { node: node.clone() });
            }
        }
        for record in self.volumes.attached(owner) {
            if let Some(fault) = record.fault.clone() {
                return Err(VolumeRejection::Faulty { owner: owner.clone(), node: from.clone(), fault });
            }
            if self.volumes.conflicting_copy(owner, record).is_some() {
                return Err(VolumeRejection::Contested { owner: owner.clone() });
            }
            if self.volumes.of(owner).iter().any(|other| other.id == record.id && other.node == *to) {
                return Err(VolumeRejection::CopyThere { owner: owner.clone(), node: to.clone() });
            }
        }
        Ok((replica, from.clone()))
    }

    pub(super) fn check_not_moving(&self, owner: &VolumeOwner) -> Result<(), VolumeRejection> {
        match self.move_of(owner) {
            Some(running) => Err(VolumeRejection::Moving { owner: owner.clone(), to: running.to.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the move of an owner's volumes, if one is in progress.
    pub fn move_of(&self, owner: &VolumeOwner) -> Option<&VolumeMove> {
        self.moves.get(&owner.replica()?)
    }

    /// Returns the state as if the volumes of `replica` were on the node `to`, for the decision whether it can run there.
    pub(crate) fn with_volumes_on(&self, replica: &ReplicaId, to: &Name) -> Self {
        let mut next = self.clone();
        next.placed.remove(next.version, replica);
        next.volumes.edit(&VolumeOwner::of(replica, false), |records| {
            records.iter_mut().filter(|record| record.is_attached()).for_each(|record| record.node = to.clone());
        });
        next
    }

    /// Pins `replica` to the node that has the new copies of its volumes. The originals are orphaned.
    pub(super) fn complete_move(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        replica: &ReplicaId,
        number: StateVersion,
    ) -> Effect {
        let Some(VolumeMove { from, to, epochs, .. }) = self.take_move(replica, number) else { return Effect::Nothing };
        let owner = VolumeOwner::of(replica, false);
        self.volumes.edit(&owner, |records| {
            // An earlier copy there may have been reported since the move began. It is gone, or this one could not have been made.
            records.retain(|record| record.node != to || !epochs.contains_key(&record.id));
            let mut copies = Vec::new();
            for record in records.iter_mut().filter(|record| record.is_attached()) {
                let Some(epoch) = epochs.get(&record.id).copied() else { continue };
                let usage = Usage::Attached { contested: false };
                let copy = VolumeRecord::new(record.id, to.clone(), epoch, record.key.clone(), usage);
                copies.push(VolumeRecord { name: record.name.clone(), detachable: record.detachable, ..copy });
                record.orphan(at, OrphanReason::Outdated);
            }
            records.extend(copies);
        });
        if self.placed.get(replica).is_some() {
            self.record_former_holder(replica, &from);
            self.placed.remove(version, replica);
        }
        self.forget_units(&BTreeSet::from([replica.service.clone()]));
        self.log(at, EventDetails::Volume(VolumeEvent::Moved { owner, from, to }));
        Effect::Basis
    }

    /// Aborts a move. The replica continues with its volumes where they are.
    pub(super) fn abort_move(
        &mut self,
        at: Timestamp,
        replica: &ReplicaId,
        number: StateVersion,
        reason: MoveAbort,
    ) -> Effect {
        let Some(aborted) = self.take_move(replica, number) else { return Effect::Nothing };
        let event = self.resume_originals(replica, aborted, reason);
        self.log(at, event);
        Effect::Basis
    }

    /// Aborts the moves of replicas that no longer have exactly the volumes that move.
    pub(super) fn abort_outdated_moves(&mut self, events: &mut EventBatch) {
        let volumes = &self.volumes;
        let outdated = self.moves.extract_if(.., |replica, running| {
            let attached: BTreeSet<VolumeId> =
                volumes.attached(&VolumeOwner::of(replica, false)).map(|record| record.id).collect();
            !attached.iter().eq(running.epochs.keys())
        });
        for (replica, aborted) in outdated.collect::<Vec<_>>() {
            events.add(self.resume_originals(&replica, aborted, MoveAbort::OwnerChanged));
        }
    }

    /// Makes the originals of an aborted move newer than any copy that it has left. Returns the event.
    fn resume_originals(&mut self, replica: &ReplicaId, aborted: VolumeMove, reason: MoveAbort) -> EventDetails {
        let VolumeMove { from, to, epochs, .. } = aborted;
        let is_original = |record: &VolumeRecord| record.node == from && epochs.contains_key(&record.id);
        // Another service may have taken them over.
        let owners = self.volumes.iter().filter(|(_, record)| is_original(record)).map(|(owner, _)| owner.clone());
        for owner in owners.collect::<BTreeSet<_>>() {
            self.volumes.edit(&owner, |records| {
                for record in records.iter_mut().filter(|record| is_original(record)) {
                    record.preparation.get_or_insert(Preparation::Resume { from: record.epoch });
                    record.epoch = epochs[&record.id].next();
                }
            });
        }
        EventDetails::Volume(VolumeEvent::MoveAborted { owner: VolumeOwner::of(replica, false), from, to, reason })
    }

    fn take_move(&mut self, replica: &ReplicaId, number: StateVersion) -> Option<VolumeMove> {
        self.moves.get(replica).filter(|running| running.number == number)?;
        self.moves.remove(replica)
    }

    /// Returns the nodes that volumes move from and to.
    pub(in crate::state) fn moving_nodes(&self) -> BTreeSet<Name> {
        self.moves.values().flat_map(VolumeMove::nodes).cloned().collect()
    }

    /// Adds the volumes that a node sends or fetches to its config.
    pub(super) fn fill_volume_moves(&self, config: &mut NodeConfig) {
        for (replica, VolumeMove { from, to, epochs, .. }) in &self.moves {
            for record in self.volumes.attached(&VolumeOwner::of(replica, false)) {
                let Some(epoch) = epochs.get(&record.id).copied() else { continue };
                let replica = replica.clone();
                let key = record.key.clone();
                if *from == config.node {
                    let send = VolumeSend { replica, key, original: record.planned(), to: to.clone(), epoch };
                    config.sends.insert(record.id, send);
                } else if *to == config.node {
                    let url = self.nodes.get(from).map(|node| node.api.clone()).unwrap_or_default();
                    config.fetches.insert(record.id, VolumeFetch { from: from.clone(), url, epoch, replica, key });
                }
            }
        }
    }
}
