use std::collections::BTreeSet;

use icefield_api::{OrphanReason, VolumeFault, VolumeOwner};
use icefield_plan::Epoch;
use icefield_spec::{Name, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::{MoveAbort, format_duration};

/// A change of the volumes on a node's own disk. `key` is a volume's key in its owner's `volumes`, and `node` has the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the fields mean the same in all variants")]
pub enum VolumeEvent {
    /// An orphaned volume was reattached to its owner.
    Attached { owner: VolumeOwner, key: Name, node: Name },
    /// A volume is no longer used, and stays on its node.
    Orphaned { owner: VolumeOwner, key: Name, node: Name, reason: OrphanReason },
    /// A node has reported a copy that the state had no record of.
    Found { owner: VolumeOwner, key: Name, node: Name, epoch: Epoch },
    /// A node has reported that a volume is unavailable, or available again.
    Checked { owner: VolumeOwner, key: Name, node: Name, fault: Option<VolumeFault> },
    /// An operator released an owner's volumes.
    Released { owner: VolumeOwner, nodes: BTreeSet<Name> },
    /// An operator chose the copies on a node.
    Chosen { owner: VolumeOwner, node: Name },
    /// A replica has copied the data of its store.
    Joined { owner: VolumeOwner },
    /// A replica has left a store that had too many.
    Retired { owner: VolumeOwner },
    /// A store continues from this replica's copy, the only one left.
    Seeded { owner: VolumeOwner },
    /// An operator allowed the next release to drop a volume.
    Detachable { service: ServiceName, key: Name },
    /// An orphaned volume was deleted, as an operator had asked.
    Removed { owner: VolumeOwner, key: Name, node: Name },
    /// A replica got the volumes of `former`, because its service declares their name.
    TakenOver { owner: VolumeOwner, former: VolumeOwner, node: Name },
    /// Volumes are being copied to another node.
    MoveBegun { owner: VolumeOwner, from: Name, to: Name },
    /// The replicas of moving volumes are being stopped for the last changes.
    CutoverBegun { owner: VolumeOwner, to: Name },
    /// Volumes have moved to another node.
    Moved { owner: VolumeOwner, from: Name, to: Name },
    /// Volumes stay where they are, because their move was aborted.
    MoveAborted { owner: VolumeOwner, from: Name, to: Name, reason: MoveAbort },
    /// A node begins to keep a standby copy.
    StandbyChosen { owner: VolumeOwner, node: Name },
    /// A standby is about to take over without the last writes.
    FailoverBegun { owner: VolumeOwner, from: Name, to: Name },
    /// A standby has taken over without the writes from `since`, if that is known, to `until`.
    FailedOver { owner: VolumeOwner, from: Name, to: Name, since: Option<Timestamp>, until: Timestamp },
    /// The recovery after a restore has ended.
    Recovered,
}

impl VolumeEvent {
    pub(super) fn subject(&self) -> String {
        match self {
            Self::Attached { owner, .. }
            | Self::Orphaned { owner, .. }
            | Self::Found { owner, .. }
            | Self::Checked { owner, .. }
            | Self::Released { owner, .. }
            | Self::Chosen { owner, .. }
            | Self::Joined { owner }
            | Self::Retired { owner }
            | Self::Seeded { owner }
            | Self::Removed { owner, .. }
            | Self::TakenOver { owner, .. }
            | Self::MoveBegun { owner, .. }
            | Self::CutoverBegun { owner, .. }
            | Self::Moved { owner, .. }
            | Self::StandbyChosen { owner, .. }
            | Self::FailoverBegun { owner, .. }
            | Self::FailedOver { owner, .. }
            | Self::MoveAborted { owner, .. } => owner.to_string(),
            Self::Detachable { service, .. } => service.to_string(),
            Self::Recovered => "volumes".into(),
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Attached { key, node, .. } => format!("volume {key:?} reattached on {node}"),
            Self::Orphaned { key, node, reason, .. } => format!("volume {key:?} is orphaned on {node}: {reason}"),
            Self::Found { key, node, epoch, .. } => {
                format!("found an untracked copy of volume {key:?} (epoch {epoch}) on {node}")
            }
            Self::Checked { key, node, fault: Some(fault), .. } => {
                format!("volume {key:?} is unavailable on {node}: {fault}")
            }
            Self::Checked { key, node, fault: None, .. } => format!("volume {key:?} is available on {node} again"),
            Self::Released { nodes, .. } => {
                let nodes: Vec<&str> = nodes.iter().map(Name::as_str).collect();
                format!("volumes released; the data remains on {}", nodes.join(" and "))
            }
            Self::Chosen { node, .. } => format!("now using the volumes on {node}"),
            Self::Joined { .. } => "has a copy of the data".into(),
            Self::Retired { .. } => "retired, because fewer replicas are declared; its volumes remain".into(),
            Self::Seeded { .. } => "has the only copy of the data, from which the store continues".into(),
            Self::Detachable { key, .. } => format!("volume {key:?} may be detached by the next release"),
            Self::Removed { key, node, .. } => format!("volume {key:?} removed from {node}"),
            Self::TakenOver { former, node, .. } => format!("adopted the volumes of {former} on {node}"),
            Self::MoveBegun { from, to, .. } => {
                format!("moving volumes from {from} to {to}")
            }
            Self::CutoverBegun { to, .. } => format!("stopping to copy the last changes to {to}"),
            Self::Moved { from, to, .. } => format!("volumes moved to {to}; the original remains on {from}"),
            Self::MoveAborted { from, to, reason, .. } => {
                let reason = match reason {
                    MoveAbort::Cancelled => "cancelled".to_owned(),
                    MoveAbort::TargetGone => format!("destination node {to} is gone"),
                    MoveAbort::NoCapacity => format!("the replica no longer fits on {to}"),
                    MoveAbort::OwnerChanged => "the replica was removed, or its volumes have changed".to_owned(),
                    MoveAbort::NotCopied(failure) => format!("the copy to {to} failed: {failure}"),
                };
                format!("move aborted, volumes stay on {from}: {reason}")
            }
            Self::StandbyChosen { node, .. } => format!("copying its volumes to a standby on {node}"),
            Self::FailoverBegun { from, to, .. } => format!("failing over from {from} to the standby on {to}"),
            Self::FailedOver { from, to, since, until, .. } => {
                let window = match since {
                    Some(since) => {
                        format!("from {} to {} ({})", since.utc(), until.utc(), format_duration(*until - *since))
                    }
                    None => format!("from its last copy to {}", until.utc()),
                };
                format!("failed over to {to}, without the writes {window}; if {from} returns, they are in its orphan")
            }
            Self::Recovered => {
                "recovery from the restore is complete: replicas with volumes are reconciled again".into()
            }
        }
    }
}
