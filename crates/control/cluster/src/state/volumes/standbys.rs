//! Standby copies of volumes.
//!
//! A standby is no [`VolumeRecord`](super::VolumeRecord): it has no epoch of its own, and nothing can start on it. It becomes volumes only
//! by a move (`moves`), so the original stays authoritative until that is complete. In a *switchover*, the move first copies the last
//! changes. In a *failover*, it takes the copy as it is.
//!
//! The leader decides where standbys are and when they take over (`reconcile::standbys`). Their age is only an observation.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{StateVersion, VolumeChoice, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::{NodeConfig, PlannedStandby, Promotion, StandbyId, StandbyVolume, VolumeId};
use icefield_spec::{Amount, Millis, Name, Revision, Size, StandbyPolicy, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::groups::shared_by;
use super::{MoveAbort, Usage};
use crate::state::event::{EventDetails, VolumeEvent};
use crate::state::{Effect, Rejection, State, VolumeRejection};

/// All standbys. No two have a volume in common.
pub type Standbys = OrdMap<StandbyId, Standby>;

/// The standby of a replica's volumes, or of a group that shares volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The owners of the volumes.
    pub owners: BTreeSet<VolumeOwner>,
    /// The volumes.
    pub volumes: BTreeSet<VolumeId>,
    /// The node that has them.
    pub from: Name,
    /// The node that keeps the copy.
    pub node: Name,
    /// The time when that node was chosen.
    pub since: Timestamp,
    /// The age that the copy should not exceed.
    pub max_age: Millis,
    /// The capacity that its node keeps free; `None` if the replicas do not fit there any more, or do not use these volumes now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<StandbyCapacity>,
    /// The loss of the node `from`, while it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The time when a move to it was last aborted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted_at: Option<Timestamp>,
}

/// The requests of the replicas that a standby would run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCapacity {
    /// Their CPU and memory.
    pub size: Size,
    /// Their other resources, such as `disk`.
    pub resources: BTreeMap<String, Amount>,
    /// The hash of all that was checked when they were found to fit.
    pub checked: Revision,
}

/// The loss of the node that feeds a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The latest time at which its replicas can have written. It is recorded because each later leader could only give a worse bound.
    pub writes_until: Timestamp,
    /// True if it has shut down in order, and so is expected back with all its data.
    pub is_announced: bool,
}

/// Attached volumes that should have a standby together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StandbyGroup {
    pub(crate) owners: BTreeSet<VolumeOwner>,
    pub(crate) volumes: BTreeSet<VolumeId>,
    pub(crate) from: Name,
    pub(crate) policy: StandbyPolicy,
}

impl StandbyGroup {
    /// Returns the owner by which commands and messages name the group: a shared volume, if it has one.
    pub(crate) fn owner(&self) -> &VolumeOwner {
        self.owners.last().expect("a group has volumes")
    }
}

impl State {
    /// Returns the volumes for which the spec declares a standby.
    pub(crate) fn standby_groups(&self) -> Vec<StandbyGroup> {
        let mut policies: BTreeMap<BTreeSet<VolumeOwner>, StandbyPolicy> = BTreeMap::new();
        for (name, service) in self.spec.iter().flat_map(|spec| &spec.services) {
            let Some(policy) = service.standby else { continue };
            let sets: Vec<BTreeSet<VolumeOwner>> = match shared_by(name, &service.unit).next() {
                Some(shared) => vec![self.moving_with(&shared)],
                None => self.volumes.owners_in(name).map(|owner| [owner.clone()].into()).collect(),
            };
            for owners in sets {
                policies.entry(owners).and_modify(|other| *other = policy.and(*other)).or_insert(policy);
            }
        }
        let group = |(owners, policy): (BTreeSet<VolumeOwner>, _)| {
            let records = Vec::from_iter(owners.iter().flat_map(|owner| self.volumes.attached(owner)));
            let from = records.iter().find(|record| !record.is_new())?.node.clone();
            Some(StandbyGroup { volumes: records.iter().map(|record| record.id).collect(), owners, from, policy })
        };
        policies.into_iter().filter_map(group).collect()
    }

    /// Returns the standby that has a copy of one of `volumes`.
    pub(crate) fn standby_with(&self, volumes: &BTreeSet<VolumeId>) -> Option<(StandbyId, &Standby)> {
        let found = self.standbys.iter().find(|(_, standby)| !standby.volumes.is_disjoint(volumes));
        found.map(|(id, standby)| (*id, standby))
    }

    /// Returns the standby of exactly the volumes that would move with `owner`.
    pub fn standby_of(&self, owner: &VolumeOwner) -> Option<(StandbyId, &Standby)> {
        let (id, standby) = self.standby_with(&self.volumes.attached(owner).map(|record| record.id).collect())?;
        (self.is_fed(standby) && standby.owners == self.moving_with(owner)).then_some((id, standby))
    }

    /// True if the volumes of `standby` are the attached ones of its owners.
    fn is_fed(&self, standby: &Standby) -> bool {
        let attached = || standby.owners.iter().flat_map(|owner| self.volumes.attached(owner));
        attached().count() == standby.volumes.len()
            && attached().all(|record| record.node == standby.from && standby.volumes.contains(&record.id))
    }

    /// True if one of the originals of `standby` is out of reach, so that it may be the last copy.
    pub(crate) fn is_last_copy(&self, standby: &Standby) -> bool {
        let records = standby.owners.iter().flat_map(|owner| self.volumes.of(owner));
        let mut originals =
            records.filter(|record| record.node == standby.from && standby.volumes.contains(&record.id));
        originals.any(|record| record.fault.is_some() || !self.is_available(&record.node))
    }

    /// Returns the placed replicas that use the volumes of `owners`.
    pub(crate) fn volume_users(&self, owners: &BTreeSet<VolumeOwner>) -> BTreeSet<ReplicaId> {
        owners.iter().flat_map(|owner| self.placed_replicas(owner)).collect()
    }

    /// Returns a user of the volumes of `owners` that would keep writing on a node that is cut off.
    pub(crate) fn unfenced_user(&self, owners: &BTreeSet<VolumeOwner>) -> Option<ReplicaId> {
        self.volume_users(owners)
            .into_iter()
            .find(|user| self.placed_unit(user).is_some_and(|unit| !unit.is_singleton()))
    }

    /// Returns the capacity that standbys take from `node`.
    pub(crate) fn standby_capacity<'a>(&'a self, node: &'a Name) -> impl Iterator<Item = &'a StandbyCapacity> {
        self.standbys.values().filter(move |standby| standby.node == *node).filter_map(|one| one.capacity.as_ref())
    }

    /// Records a standby, in place of any other one of its volumes; or drops it, so that its node deletes the copy.
    pub(super) fn set_standby(&mut self, at: Timestamp, id: StandbyId, standby: Option<Standby>) -> Effect {
        let before = self.standbys.remove(&id);
        let Some(standby) = standby else { return Effect::Basis };
        while let Some((replaced, _)) = self.standby_with(&standby.volumes) {
            self.standbys.remove(&replaced);
        }
        if let Some(owner) = standby.owners.last().filter(|_| before.is_none()).cloned() {
            self.log(at, EventDetails::Volume(VolumeEvent::StandbyChosen { owner, node: standby.node.clone() }));
        }
        self.standbys.insert(id, standby);
        Effect::Basis
    }

    /// Forgets the outages of the nodes that `is_back`. Their replicas may write again.
    pub(in crate::state) fn end_outages(&mut self, is_back: impl Fn(&Name) -> bool) {
        for (id, standby) in self.standbys.clone() {
            if standby.outage.is_some() && is_back(&standby.from) {
                self.standbys.insert(id, Standby { outage: None, ..standby });
            }
        }
    }

    /// Checks that the standby of `owner` can take over without the original, and returns it.
    ///
    /// # Errors
    /// There is none, its node is unavailable, or other work on the volumes is in progress.
    pub(crate) fn check_failover(&self, owner: &VolumeOwner) -> Result<(StandbyId, &Standby), VolumeRejection> {
        let (id, standby) = self.standby_of(owner).ok_or_else(|| self.no_volumes(owner))?;
        self.moving_replica(owner)?;
        if self.recovery.is_some() {
            return Err(VolumeRejection::Recovering);
        }
        if !self.is_available(&standby.node) {
            return Err(VolumeRejection::NodeLost { node: standby.node.clone() });
        }
        for owner in &standby.owners {
            self.check_not_restoring(owner)?;
            self.check_room(owner, &standby.node, true)?;
        }
        Ok((id, standby))
    }

    /// Begins to move the volumes of `owner` to their standby, without the writes since its last copy.
    pub(super) fn fail_over(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        owner: &VolumeOwner,
    ) -> Result<Effect, Rejection> {
        let (id, Standby { from, node, .. }) = self.check_failover(owner)?;
        let event = VolumeEvent::FailoverBegun { owner: owner.clone(), from: from.clone(), to: node.clone() };
        let node = node.clone();
        let elsewhere = self.moves.iter().find(|(_, one)| one.owners.contains(owner) && one.standby != Some(id));
        if let Some((replica, number)) = elsewhere.map(|(replica, running)| (replica.clone(), running.number)) {
            self.abort_move(at, &replica, number, MoveAbort::Cancelled);
        }
        // A switchover keeps its epochs, because the standby may have completed it already.
        if self.move_of(owner).is_none() {
            self.add_move(version, at, self.moving_replica(owner)?, owner, node);
        }
        let running = self.moves.values_mut().find(|running| running.owners.contains(owner) && !running.is_failover);
        let Some(running) = running else { return Ok(Effect::Nothing) };
        running.is_failover = true;
        running.cutover.get_or_insert(at);
        self.log(at, EventDetails::Volume(event));
        Ok(Effect::Basis)
    }

    /// Returns true if an operator's `choice` means a standby, and may fail over to it.
    ///
    /// # Errors
    /// It means one, but the loss is needless, or was not accepted.
    pub(super) fn chooses_standby(&self, choice: &VolumeChoice) -> Result<bool, VolumeRejection> {
        let VolumeChoice { owner, node, id, allow_outdated } = choice;
        let Some((_, standby)) = self.standby_of(owner).filter(|(_, one)| one.node == *node && id.is_none()) else {
            return Ok(false);
        };
        let (owner, node) = (owner.clone(), node.clone());
        match self.is_last_copy(standby) {
            true if *allow_outdated => Ok(true),
            true => Err(VolumeRejection::Outdated { owner, node, newer: standby.from.clone() }),
            false if self.volumes.of(&owner).iter().any(|record| record.node == node) => Ok(false),
            false => Err(VolumeRejection::NeedlessFailover { owner, node }),
        }
    }

    /// Describes the command that continues with the standby of `owner`.
    pub(crate) fn failover_hint(&self, owner: &VolumeOwner) -> Option<String> {
        let (_, Standby { node, .. }) = self.standby_of(owner).filter(|(_, one)| self.is_available(&one.node))?;
        Some(format!("`icefield volume use {owner} {node} --allow-outdated` continues with its standby"))
    }

    /// Returns the standby as its nodes get it.
    pub(crate) fn planned_standby(&self, id: StandbyId, standby: &Standby) -> PlannedStandby {
        let volumes = standby.owners.iter().filter(|_| self.is_fed(standby)).flat_map(|owner| {
            self.volumes.attached(owner).map(|record| {
                (record.id, StandbyVolume { owner: owner.clone(), key: record.key.clone(), original: record.planned() })
            })
        });
        let running = self.moves.values().find(|running| running.standby == Some(id));
        PlannedStandby {
            from: standby.from.clone(),
            url: self.agent_url(&standby.from).map(|url| url.to_string()).unwrap_or_default(),
            to: standby.node.clone(),
            volumes: volumes.collect(),
            max_age: standby.max_age,
            promotion: running.map(|one| Promotion { epochs: one.epochs.clone(), is_failover: one.is_failover }),
        }
    }

    /// Adds the standbys that a node keeps or feeds to its config, and the former originals that it should delete.
    pub(in crate::state) fn fill_standbys(&self, config: &mut NodeConfig) {
        for (id, standby) in &self.standbys {
            if standby.from == config.node || standby.node == config.node {
                config.standbys.insert(*id, self.planned_standby(*id, standby));
            }
            // A unit without replicas is downloaded and unpacked, which a failover then need not wait for.
            if standby.node == config.node {
                for user in self.volume_users(&standby.owners).iter().filter(|user| !self.is_job(&user.service)) {
                    if let Some(assignment) = self.placed.get(user).filter(|assignment| assignment.node == standby.from)
                        && let Some(unit) = self.unit(&user.service, assignment.revision)
                    {
                        config.units.entry(assignment.revision).or_insert_with(|| unit.clone());
                    }
                }
            }
            let records = standby.owners.iter().flat_map(|owner| self.volumes.of(owner));
            let removed = records.filter(|record| record.usage == Usage::Removing && record.node == config.node);
            config.removals.extend(removed.filter(|_| self.recovery.is_none()).map(|record| (record.id, record.epoch)));
        }
    }

    /// Returns the nodes whose configs depend on `standby`.
    pub(super) fn standby_nodes<'a>(&'a self, standby: &'a Standby) -> impl Iterator<Item = &'a Name> {
        let records = standby.owners.iter().flat_map(|owner| self.volumes.of(owner));
        let removing = records.filter(|record| record.usage == Usage::Removing).map(|record| &record.node);
        removing.chain([&standby.from, &standby.node])
    }

    /// Returns the nodes that keep standbys for one of `nodes`. Their configs follow the volumes, replicas and URLs of those.
    pub(in crate::state) fn standby_keepers(&self, nodes: &BTreeSet<&Name>) -> Vec<Name> {
        self.standbys.values().filter(|one| nodes.contains(&one.from)).map(|one| one.node.clone()).collect()
    }
}
