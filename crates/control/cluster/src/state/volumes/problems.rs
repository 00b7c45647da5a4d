//! The reasons why replicas wait for their data, each with the commands that resolve it.

use std::fmt;

use icefield_api::{OrphanReason, VolumeFault, VolumeOwner};
use icefield_placement::ReplicaId;

use super::VolumeRecord;
use super::backups::{RepositoryRecord, target_node};
use crate::State;

/// A problem with an attached volume that needs an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeProblem<'a> {
    /// The volume's owner.
    pub owner: &'a VolumeOwner,
    record: &'a VolumeRecord,
    cause: Cause<'a>,
    /// The commands that continue without the volume, the least destructive first.
    ways_out: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause<'a> {
    Rival(&'a VolumeRecord),
    Fault(&'a VolumeFault),
    NodeRemoved,
    NodeUndeclared,
}

impl State {
    /// Returns the first problem with the volumes of each owner that has one.
    pub fn volume_problems(&self) -> impl Iterator<Item = VolumeProblem<'_>> {
        self.volumes.0.keys().filter_map(|owner| self.volume_problem(owner))
    }

    /// Returns the first problem with the volumes of `owner`.
    pub fn volume_problem<'a>(&'a self, owner: &'a VolumeOwner) -> Option<VolumeProblem<'a>> {
        let (record, cause) =
            self.volumes.attached(owner).find_map(|record| Some((record, self.cause(owner, record)?)))?;
        let is_gone = matches!(cause, Cause::Fault(VolumeFault::Missing) | Cause::NodeRemoved);
        Some(VolumeProblem { owner, record, cause, ways_out: self.recovery_steps(owner, is_gone).join(", or ") })
    }

    /// Describes the commands that let `owner` continue without its attached volumes, the least destructive first. An outdated copy is
    /// offered only if the newest one `is_gone`.
    pub(crate) fn recovery_steps(&self, owner: &VolumeOwner, is_gone: bool) -> Vec<String> {
        let mut steps = self.steps_with_data(owner, is_gone);
        if self.intact_siblings(owner) == 0 {
            steps.push(format!("`icefield volume release {owner}` abandons the data"));
        }
        steps
    }

    /// Returns those of [`Self::recovery_steps`] that bring data back.
    fn steps_with_data(&self, owner: &VolumeOwner, is_gone: bool) -> Vec<String> {
        if self.intact_siblings(owner) == 0 {
            let outdated = self.outdated_copy_hint(owner).filter(|_| is_gone);
            let standby = self.failover_hint(owner).filter(|_| is_gone);
            return standby.into_iter().chain(self.restore_hint(owner)).chain(outdated).collect();
        }
        let (intact, gone) = self.siblings(owner);
        vec![match intact.as_slice() {
            [survivor] if !gone.is_empty() => {
                let lost: Vec<String> = gone.iter().chain([owner]).map(ToString::to_string).collect();
                format!(
                    "`icefield volume release {}` continues with {survivor}, which may lack the last writes",
                    lost.join(" ")
                )
            }
            _ => format!("`icefield volume release {owner}` lets it copy the data from the other replicas"),
        }]
    }

    /// Returns the other copies of the store of `owner`: those that are intact, and those that are not available.
    fn siblings(&self, owner: &VolumeOwner) -> (Vec<VolumeOwner>, Vec<VolumeOwner>) {
        let copies = self.store_of(owner).into_iter().flat_map(|_| self.volumes.copies(&owner.service).into_keys());
        let others =
            copies.map(|index| VolumeOwner { index: Some(index), ..owner.clone() }).filter(|other| other != owner);
        others.partition(|other| {
            self.volumes.attached(other).all(|copy| copy.fault.is_none() && self.is_available(&copy.node))
        })
    }

    fn intact_siblings(&self, owner: &VolumeOwner) -> usize {
        self.siblings(owner).0.len()
    }

    /// Describes the commands that bring back data of `replica`, if the node with its volumes is unavailable.
    pub(crate) fn replica_recovery_hint(&self, replica: &ReplicaId) -> Option<String> {
        if self.is_available(self.pinned_to(replica)?) {
            return None;
        }
        self.volume_owners(replica).iter().find_map(|owner| self.recovery_hint(owner))
    }

    fn recovery_hint(&self, owner: &VolumeOwner) -> Option<String> {
        let hints = self.steps_with_data(owner, true);
        (!hints.is_empty()).then(|| hints.join(", or "))
    }

    /// Describes the command that restores `owner`, if it has a backup that is not gone with its node.
    pub(crate) fn restore_hint(&self, owner: &VolumeOwner) -> Option<String> {
        let home = self.volumes.pin(owner)?;
        let has_survived = |repository: &RepositoryRecord| {
            !repository.snapshots.is_empty()
                && (target_node(&repository.target) != Some(home) || self.is_available(home))
        };
        let mut records = self.backups.of(owner);
        records.retain(|(_, record)| record.own_repositories().any(has_survived));
        let named = records.into_iter().find_map(|(subject, _)| match self.backed_up_volumes(subject).as_slice() {
            [] => None,
            [_] if self.store_of(owner).is_none() => Some(owner),
            [_] => Some(&subject.owner),
            // A restore of a store would also roll back the intact replicas.
            _ if self.intact_siblings(owner) > 0 => None,
            _ => Some(&subject.owner),
        })?;
        Some(format!("`icefield backup restore {named}` restores its last backup"))
    }

    /// Describes the command that returns to the newest copy that a move has left behind, if the volume of `owner` or its node is gone.
    pub(super) fn outdated_copy_hint(&self, owner: &VolumeOwner) -> Option<String> {
        let is_gone =
            |record: &&VolumeRecord| !self.is_available(&record.node) || record.fault == Some(VolumeFault::Missing);
        let current = self.volumes.attached(owner).find(is_gone)?;
        let copies = self.volumes.of(owner).iter().filter(|copy| {
            copy.id == current.id
                && matches!(
                    copy.orphan_reason(),
                    Some(OrphanReason::Outdated | OrphanReason::FailedOver | OrphanReason::SwitchedOver)
                )
                && copy.fault != Some(VolumeFault::Missing)
                && self.is_available(&copy.node)
        });
        let node = &copies.max_by_key(|copy| copy.epoch)?.node;
        // Without the ID, the command would mean the standby.
        let has_standby = self.standby_of(owner).is_some_and(|(_, standby)| standby.node == *node);
        let id = if has_standby { format!(" --id {}", current.id) } else { String::new() };
        Some(format!("`icefield volume use {owner} {node}{id} --allow-outdated` continues with an older copy"))
    }

    fn cause<'a>(&'a self, owner: &VolumeOwner, record: &'a VolumeRecord) -> Option<Cause<'a>> {
        if let Some(rival) = self.volumes.conflicting_copy(owner, record) {
            return Some(Cause::Rival(rival));
        }
        let is_daemon =
            !owner.shared && self.spec.as_ref()?.services.get(&owner.service).is_some_and(|service| service.daemon);
        let departure = if self.nodes.get(&record.node).is_some_and(|node| node.removed) {
            Cause::NodeRemoved
        } else if !self.declares(record.node.as_str()) {
            Cause::NodeUndeclared
        } else {
            return record.fault.as_ref().map(Cause::Fault);
        };
        // The replicas of a daemon come and go with their nodes, so none waits.
        (!is_daemon).then_some(departure)
    }
}

impl VolumeProblem<'_> {
    /// Returns true if two copies compete, and false if the data is unavailable.
    pub const fn is_conflict(&self) -> bool {
        matches!(self.cause, Cause::Rival(_))
    }
}

impl fmt::Display for VolumeProblem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = self.owner;
        let VolumeRecord { id, key, node, epoch, .. } = self.record;
        let release = format!("`icefield volume release {owner}` abandons the data");
        let ways_out = &self.ways_out;
        match self.cause {
            Cause::Rival(rival) => {
                let other = &rival.node;
                if rival.id == *id {
                    write!(f, "{other} has a newer copy of the volume {key:?} of {owner} ")?;
                    write!(f, "(epoch {}) than {node} (epoch {epoch}); ", rival.epoch)?;
                } else if self.record.is_new() {
                    write!(f, "{other} has a volume {:?} of {owner} that the cluster has no record of; ", rival.key)?;
                    return write!(f, "`icefield volume use {owner} {other}` uses it, and {release}");
                } else {
                    write!(f, "{owner} has two volumes {key:?}: {id} on {node}, and {} on {other}, ", rival.id)?;
                    write!(f, "which the cluster has no record of; ")?;
                }
                write!(f, "`icefield volume use {owner} {other}` continues with the one on {other}")
            }
            Cause::Fault(fault) => {
                write!(f, "the volume {key:?} of {owner} is unavailable on {node}: {fault}; ")?;
                match fault {
                    VolumeFault::Missing => write!(f, "mount or restore volumes/{id} there, or {ways_out}"),
                    VolumeFault::SentTo(other) => {
                        write!(f, "bring {other} back; if the copy never arrived there, ")?;
                        write!(f, "`icefield volume use {owner} {node} --allow-outdated` continues with the original")
                    }
                    VolumeFault::NotMounted => write!(f, "mount it on volumes/{id}/data there"),
                    VolumeFault::Damaged | VolumeFault::Outdated(_) => {
                        write!(f, "restore volumes/{id} there, or accept it with `icefield volume use {owner} {node}`")
                    }
                }
            }
            Cause::NodeRemoved => {
                write!(
                    f,
                    "{owner} is waiting for its data on {node}, which was removed; rejoin the node, or {ways_out}"
                )
            }
            Cause::NodeUndeclared => {
                write!(f, "{owner} is waiting for its data on {node}, which is not declared; declare it, or {ways_out}")
            }
        }
    }
}
