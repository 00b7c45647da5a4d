//! Moves of volumes to another node.
//!
//! The target first copies the volumes while the replica runs. These pre-copies have no epoch, and nothing can start on them. When all have
//! caught up, the *cutover* begins.
//!
//! The source stops the replica and marks its copies as sent. The target completes its own with the next epoch. The replica stays
//! pinned to the source until all copies are complete. If the move is aborted, the originals get the epoch after that. So the
//! disks alone tell which copy is the newest, even if the servers forget the move.
//!
//! Services that share volumes move together, with all their volumes. A move to their standby begins from that copy.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{CopyFailure, OrphanReason, StateVersion, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::{Epoch, NodeConfig, Preparation, StandbyId, VolumeFetch, VolumeId, VolumeSend};
use icefield_spec::{Millis, Name, ReplicaIndex, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Usage, VolumeRecord};
use crate::state::event::{EventBatch, EventDetails, VolumeEvent};
use crate::state::{Effect, Rejection, State, VolumeRejection};

/// The moves of volumes in progress, by replica. That of a shared volume is listed under one of its users.
pub type VolumeMoves = BTreeMap<ReplicaId, VolumeMove>;

/// A move of all attached volumes of a replica, or of a group that shares volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The version of the state that began the move. It tells the move apart from later ones.
    pub number: StateVersion,
    /// The replica or shared volume that the operator has named.
    pub owner: VolumeOwner,
    /// The owners of all volumes that move, including `owner`.
    pub owners: BTreeSet<VolumeOwner>,
    /// The source node.
    pub from: Name,
    /// The destination node.
    pub to: Name,
    /// The volumes, each with the epoch of its new copy.
    pub epochs: BTreeMap<VolumeId, Epoch>,
    /// The time when the move began.
    pub since: Timestamp,
    /// The time when the cutover began; `None` while the replicas run.
    pub cutover: Option<Timestamp>,
    /// The standby that becomes the new copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyId>,
    /// True if that standby does not wait for the last changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_failover: bool,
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
        if self.move_of(owner).is_some() {
            return Ok(Effect::Nothing);
        }
        self.add_move(version, at, replica, owner, to.clone());
        self.log(at, EventDetails::Volume(VolumeEvent::MoveBegun { owner: owner.clone(), from, to }));
        Ok(Effect::Basis)
    }

    /// Records a move that has been checked.
    pub(super) fn add_move(
        &mut self,
        number: StateVersion,
        since: Timestamp,
        replica: ReplicaId,
        owner: &VolumeOwner,
        to: Name,
    ) {
        let Some(from) = self.volumes.pin(owner).cloned() else { return };
        let owners = self.moving_with(owner);
        let records = owners.iter().flat_map(|owner| self.volumes.attached(owner));
        let epochs: BTreeMap<_, _> = records.map(|record| (record.id, self.epoch_after(record.epoch))).collect();
        // The target sets earlier copies aside under new IDs, and then reports them again.
        for owner in &owners {
            self.volumes.edit(owner, |records| records.retain(|one| one.node != to || !epochs.contains_key(&one.id)));
        }
        let (owner, standby) = (owner.clone(), self.standby_on(owner, &to));
        let running =
            VolumeMove { number, owner, owners, from, to, epochs, since, cutover: None, standby, is_failover: false };
        self.moves.insert(replica, running);
    }

    fn standby_on(&self, owner: &VolumeOwner, node: &Name) -> Option<StandbyId> {
        self.standby_of(owner).filter(|(_, standby)| standby.node == *node).map(|(id, _)| id)
    }

    /// Returns `owner`, and the owners on its node that must move with it.
    pub(crate) fn moving_with(&self, owner: &VolumeOwner) -> BTreeSet<VolumeOwner> {
        let group = self.volume_group(owner).unwrap_or_default();
        let others =
            self.volumes.owners_in_group(&group).filter(|other| self.volumes.pin(other) == self.volumes.pin(owner));
        others.chain([owner]).cloned().collect()
    }

    /// Returns the replica under which a move of `owner` is listed.
    pub(super) fn moving_replica(&self, owner: &VolumeOwner) -> Result<ReplicaId, VolumeRejection> {
        if owner.shared {
            let group = self.volume_group(owner).ok_or_else(|| self.no_volumes(owner))?;
            let service = group.users.into_iter().find(|user| !self.is_job(user));
            let service = service.ok_or_else(|| VolumeRejection::OnlyJobs { owner: owner.clone() })?;
            return Ok(ReplicaId::new(service, ReplicaIndex::new(0)));
        }
        let replica = owner.replica().ok_or_else(|| VolumeRejection::OfJob { owner: owner.clone() })?;
        if self.spec.as_ref().and_then(|spec| spec.services.get(&owner.service)).is_some_and(|service| service.daemon) {
            return Err(VolumeRejection::Daemon { owner: owner.clone() });
        }
        Ok(replica)
    }

    /// Checks that the volumes of `owner` can move to the node `to`, apart from the rules of placement. Returns the
    /// replica and the node that has them.
    ///
    /// # Errors
    /// They cannot, or move elsewhere already.
    pub(crate) fn check_move(&self, owner: &VolumeOwner, to: &Name) -> Result<(ReplicaId, Name), VolumeRejection> {
        let replica = self.moving_replica(owner)?;
        if self.recovery.is_some() {
            return Err(VolumeRejection::Recovering);
        }
        let from = self.volumes.pin(owner).ok_or_else(|| self.no_volumes(owner))?;
        if let Some(running) = self.move_of(owner).or_else(|| self.moves.get(&replica))
            && (running.to != *to || !running.owners.contains(owner))
        {
            return Err(VolumeRejection::Moving { owner: running.owner.clone(), to: running.to.clone() });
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
        let is_to_standby = self.standby_on(owner, to).is_some();
        for owner in self.moving_with(owner) {
            self.check_not_restoring(&owner)?;
            self.check_copies(&owner, from)?;
            self.check_room(&owner, to, is_to_standby)?;
        }
        Ok((replica, from.clone()))
    }

    fn check_copies(&self, owner: &VolumeOwner, from: &Name) -> Result<(), VolumeRejection> {
        if self.move_of(owner).is_none()
            && let Some(attempt) = self.placed_replicas(owner).into_iter().find(|user| self.is_job(&user.service))
        {
            return Err(VolumeRejection::JobRuns { owner: owner.clone(), job: attempt.service });
        }
        for record in self.volumes.attached(owner) {
            if let Some(fault) = record.fault.clone() {
                return Err(VolumeRejection::Faulty { owner: owner.clone(), node: from.clone(), fault });
            }
            if self.volumes.conflicting_copy(owner, record).is_some() {
                return Err(VolumeRejection::Contested { owner: owner.clone() });
            }
        }
        Ok(())
    }

    /// Checks that no earlier copy of the volumes of `owner` is in the way on the node `to`. A standby cannot wait for an operator, so it
    /// sets an orphan aside, unless that is about to be deleted.
    pub(super) fn check_room(
        &self,
        owner: &VolumeOwner,
        to: &Name,
        is_to_standby: bool,
    ) -> Result<(), VolumeRejection> {
        let is_in_the_way = |other: &VolumeRecord| {
            other.node == *to
                && (!is_to_standby || other.usage == Usage::Removing || other.is_unrecorded())
                && self.volumes.attached(owner).any(|record| record.id == other.id)
        };
        match self.volumes.of(owner).iter().any(is_in_the_way) {
            true => Err(VolumeRejection::CopyThere { owner: owner.clone(), node: to.clone() }),
            false => Ok(()),
        }
    }

    /// True if `replica` must be stopped for the cutover of a move, or for a restore.
    pub(crate) fn is_stopped_for_volumes(&self, replica: &ReplicaId) -> bool {
        let uses =
            |running: &VolumeMove| self.volume_owners(replica).iter().any(|owner| running.owners.contains(owner));
        self.moves.values().any(|running| running.cutover.is_some() && uses(running))
            || self.is_stopped_for_restore(replica)
    }

    pub(super) fn check_not_moving(&self, owner: &VolumeOwner) -> Result<(), VolumeRejection> {
        match self.move_of(owner) {
            Some(running) => Err(VolumeRejection::Moving { owner: owner.clone(), to: running.to.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the move of an owner's volumes, if one is in progress.
    pub fn move_of(&self, owner: &VolumeOwner) -> Option<&VolumeMove> {
        self.moves.values().find(|running| running.owners.contains(owner))
    }

    /// Returns the state as if `owner` had moved to the node `to`, for the decision whether the replicas can run there.
    pub(crate) fn with_volumes_on(&self, owner: &VolumeOwner, to: &Name) -> Self {
        let mut next = self.clone();
        if let Some(standby) = self.standby_on(owner, to) {
            next.standbys.remove(&standby);
        }
        for owner in self.moving_with(owner) {
            for replica in next.placed_replicas(&owner) {
                next.placed.remove(next.version, &replica);
            }
            next.volumes.edit(&owner, |records| {
                records.iter_mut().filter(|record| record.is_attached()).for_each(|record| record.node = to.clone());
            });
        }
        next
    }

    /// Stops the replicas of a move, so that the last changes can be copied.
    pub(super) fn begin_cutover(&mut self, at: Timestamp, replica: &ReplicaId, number: StateVersion) -> Effect {
        let running =
            self.moves.get_mut(replica).filter(|running| running.number == number && running.cutover.is_none());
        let Some(running) = running else { return Effect::Nothing };
        running.cutover = Some(at);
        let event = VolumeEvent::CutoverBegun { owner: running.owner.clone(), to: running.to.clone() };
        self.log(at, EventDetails::Volume(event));
        Effect::Basis
    }

    /// Pins the replicas to the node that has the new copies of their volumes. The originals are orphaned. After a failover, the copies
    /// have the writes up to `copied_at`, if that is known.
    pub(super) fn complete_move(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        replica: &ReplicaId,
        number: StateVersion,
        copied_at: Option<Timestamp>,
    ) -> Effect {
        let Some(running) = self.take_move(replica, number) else { return Effect::Nothing };
        let VolumeMove { owner, owners, from, to, epochs, standby, is_failover, .. } = running;
        let users = self.volume_users(&owners);
        let standby = standby.and_then(|id| self.standbys.remove(&id));
        let reason = match standby {
            Some(_) if is_failover => OrphanReason::FailedOver,
            Some(_) => OrphanReason::SwitchedOver,
            None => OrphanReason::Outdated,
        };
        let switch_copies = |records: &mut Vec<VolumeRecord>| {
            // An earlier copy there may have been reported since the move began. It is gone, or this one could not have been made.
            records.retain(|record| record.node != to || !epochs.contains_key(&record.id));
            let mut copies = Vec::new();
            for record in records.iter_mut().filter(|record| record.is_attached()) {
                let Some(epoch) = epochs.get(&record.id).copied() else { continue };
                let usage = Usage::Attached { contested: false };
                let copy = VolumeRecord::new(record.id, to.clone(), epoch, record.key.clone(), usage);
                copies.push(VolumeRecord {
                    name: record.name.clone(),
                    size: record.size,
                    detachable: record.detachable,
                    store: record.store.clone(),
                    ..copy
                });
                record.orphan(at, reason);
            }
            records.extend(copies);
        };
        for owner in &owners {
            self.volumes.edit(owner, switch_copies);
            self.reschedule_colocated_backups(owner, &to, at, Millis::new(0));
        }
        for user in &users {
            self.record_former_holder(user, &from);
            self.placed.remove(version, user);
            // An attempt that was placed during the move has waited for it.
            self.lose_attempt(at, user, "its volumes have moved");
        }
        self.forget_units(&users.iter().chain([replica]).map(|user| user.service.clone()).collect());
        if is_failover {
            let until = standby.and_then(|standby| standby.outage).map_or(at, |outage| outage.writes_until);
            self.log(at, EventDetails::Volume(VolumeEvent::FailedOver { owner, from, to, since: copied_at, until }));
            // The history of a store branches off here.
            self.reseed(version, at, &replica.service);
        } else {
            self.log(at, EventDetails::Volume(VolumeEvent::Moved { owner, from, to }));
        }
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
        let event = self.resume_originals(at, aborted, reason);
        self.log(at, event);
        Effect::Basis
    }

    /// Aborts the moves of replicas that no longer have exactly the volumes that move.
    pub(super) fn abort_outdated_moves(&mut self, events: &mut EventBatch) {
        for (replica, running) in self.moves.clone() {
            let owners = self.moving_with(&running.owner);
            let attached: BTreeSet<VolumeId> =
                owners.iter().flat_map(|owner| self.volumes.attached(owner)).map(|record| record.id).collect();
            if owners != running.owners || !attached.iter().eq(running.epochs.keys()) {
                self.moves.remove(&replica);
                events.add(self.resume_originals(events.at(), running, MoveAbort::OwnerChanged));
            }
        }
    }

    /// Makes the originals of an aborted move newer than any copy that it has left. Returns the event.
    fn resume_originals(&mut self, at: Timestamp, aborted: VolumeMove, reason: MoveAbort) -> EventDetails {
        let VolumeMove { owner, owners, from, to, epochs, standby, .. } = aborted;
        if let Some(standby) = standby.and_then(|id| self.standbys.get_mut(&id)) {
            standby.aborted_at = Some(at);
        }
        owners.iter().for_each(|owner| self.distrust_reports(owner, at));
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
        EventDetails::Volume(VolumeEvent::MoveAborted { owner, from, to, reason })
    }

    /// Makes earlier reports about the users of `owner` count as outdated. Their agents may be about to stop them for work that has been
    /// aborted, so other work must not count on them.
    pub(super) fn distrust_reports(&mut self, owner: &VolumeOwner, at: Timestamp) {
        for replica in self.placed_replicas(owner) {
            self.placed.touch_decision(&replica, at);
        }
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
        for VolumeMove { owners, from, to, epochs, cutover, standby, .. } in self.moves.values() {
            let records =
                owners.iter().flat_map(|owner| self.volumes.attached(owner).map(move |record| (owner, record)));
            for (owner, record) in records {
                let Some(epoch) = epochs.get(&record.id).copied() else { continue };
                let owner = owner.clone();
                let key = record.key.clone();
                if *from == config.node {
                    let send = VolumeSend {
                        owner,
                        key,
                        original: record.planned(),
                        to: to.clone(),
                        epoch,
                        cutover: cutover.is_some(),
                    };
                    config.sends.insert(record.id, send);
                } else if *to == config.node && standby.is_none() {
                    let url = self.agent_url(from).map(|url| url.to_string()).unwrap_or_default();
                    config.fetches.insert(record.id, VolumeFetch { from: from.clone(), url, epoch, owner, key });
                }
            }
        }
    }
}
