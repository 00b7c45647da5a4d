//! The reasons why replicas wait for their data, each with the commands that resolve it.

use std::fmt;

use icefield_api::{VolumeFault, VolumeOwner};

use super::VolumeRecord;
use crate::State;

/// A problem with an attached volume that needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeProblem<'a> {
    /// The volume's owner.
    pub owner: &'a VolumeOwner,
    record: &'a VolumeRecord,
    cause: Cause<'a>,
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
        let problem = |record| Some(VolumeProblem { owner, record, cause: self.cause(owner, record)? });
        self.volumes.attached(owner).find_map(problem)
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
                    VolumeFault::Missing => write!(f, "mount or restore volumes/{id} there, or {release}"),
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
                write!(f, "{owner} is waiting for its data on {node}, which was removed; rejoin the node, or {release}")
            }
            Cause::NodeUndeclared => {
                write!(f, "{owner} is waiting for its data on {node}, which is not declared; declare it, or {release}")
            }
        }
    }
}
