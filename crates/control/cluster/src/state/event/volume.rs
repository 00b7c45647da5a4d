use std::collections::BTreeSet;

use icefield_api::{OrphanReason, VolumeFault, VolumeOwner};
use icefield_plan::Epoch;
use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::MoveAbort;

/// A change of the volumes on a node's own disk. `key` is a volume's key in its owner's `volumes`, and `node` has the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the fields mean the same in all variants")]
pub enum VolumeEvent {
    /// An owner got an orphaned volume back.
    Attached { owner: VolumeOwner, key: Name, node: Name },
    /// A volume is no longer used, and stays on its node.
    Orphaned { owner: VolumeOwner, key: Name, node: Name, reason: OrphanReason },
    /// A node has reported a copy that the state had no record of.
    Found { owner: VolumeOwner, key: Name, node: Name, epoch: Epoch },
    /// A node has reported that a volume is unavailable, or available again.
    Checked { owner: VolumeOwner, key: Name, node: Name, fault: Option<VolumeFault> },
    /// An operator gave up an owner's data.
    Released { owner: VolumeOwner, nodes: BTreeSet<Name> },
    /// An operator chose the copies on a node.
    Chosen { owner: VolumeOwner, node: Name },
    /// An operator allowed the next release to drop a volume.
    Detachable { service: ServiceName, key: Name },
    /// An orphaned volume was deleted, as an operator had asked.
    Removed { owner: VolumeOwner, key: Name, node: Name },
    /// A replica got the volumes of `former`, because its service declares their name.
    TakenOver { owner: VolumeOwner, former: VolumeOwner, node: Name },
    /// Volumes are being copied to another node.
    MoveBegun { owner: VolumeOwner, from: Name, to: Name },
    /// Volumes have moved to another node.
    Moved { owner: VolumeOwner, from: Name, to: Name },
    /// Volumes stay where they are, because their move was aborted.
    MoveAborted { owner: VolumeOwner, from: Name, to: Name, reason: MoveAbort },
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
            | Self::Removed { owner, .. }
            | Self::TakenOver { owner, .. }
            | Self::MoveBegun { owner, .. }
            | Self::Moved { owner, .. }
            | Self::MoveAborted { owner, .. } => owner.to_string(),
            Self::Detachable { service, .. } => service.to_string(),
            Self::Recovered => "volumes".into(),
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Attached { key, node, .. } => format!("gets its volume {key:?} on {node} back"),
            Self::Orphaned { key, node, reason, .. } => format!("its volume {key:?} is orphaned on {node}: {reason}"),
            Self::Found { key, node, epoch, .. } => {
                format!("{node} has a copy of its volume {key:?} (epoch {epoch}) that the cluster had no record of")
            }
            Self::Checked { key, node, fault: Some(fault), .. } => {
                format!("its volume {key:?} is unavailable on {node}: {fault}")
            }
            Self::Checked { key, node, fault: None, .. } => format!("its volume {key:?} is available on {node} again"),
            Self::Released { nodes, .. } => {
                let nodes: Vec<&str> = nodes.iter().map(Name::as_str).collect();
                format!("its volumes are released, and stay on {}", nodes.join(" and "))
            }
            Self::Chosen { node, .. } => format!("continues with its volumes on {node}"),
            Self::Detachable { key, .. } => format!("its next release may drop the volume {key:?}"),
            Self::Removed { key, node, .. } => format!("its volume {key:?} on {node} is removed"),
            Self::TakenOver { former, node, .. } => format!("takes over the data of {former} on {node}"),
            Self::MoveBegun { from, to, .. } => {
                format!("its volumes move from {from} to {to}: it stops until they are copied")
            }
            Self::Moved { from, to, .. } => format!("its volumes are on {to} now; the original stays on {from}"),
            Self::MoveAborted { from, to, reason, .. } => {
                let reason = match reason {
                    MoveAbort::Cancelled => "cancelled".to_owned(),
                    MoveAbort::TargetGone => format!("{to} is gone"),
                    MoveAbort::NoCapacity => format!("{to} can no longer take it"),
                    MoveAbort::OwnerChanged => "its service has changed".to_owned(),
                    MoveAbort::NotCopied(failure) => format!("they were not copied to {to}: {failure}"),
                };
                format!("its volumes stay on {from}: {reason}")
            }
            Self::Recovered => {
                "the recovery from the restore is over: replicas with volumes follow the spec again".into()
            }
        }
    }
}
