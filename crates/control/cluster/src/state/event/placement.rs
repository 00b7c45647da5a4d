use icefield_placement::{Change, ChangeKind};
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use super::{EventDetails, reason_suffix};

/// A change of where a replica runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlacementEvent {
    /// The replica was placed on a node.
    Placed {
        /// The node that the replica is or was assigned to.
        node: Name,
        /// The reason for the placement change; may be empty.
        reason: String,
    },
    /// The replica was moved to another node.
    Moved {
        /// The previous node.
        from: Name,
        /// The new node.
        to: Name,
        /// The reason for the placement change; may be empty.
        reason: String,
    },
    /// The replica was replaced in place, with a new revision or new ports.
    Replaced {
        /// The node that the replica is or was assigned to.
        node: Name,
        /// The reason for the placement change; may be empty.
        reason: String,
    },
    /// The replica was removed from its node.
    Removed {
        /// The node that the replica is or was assigned to.
        node: Name,
        /// The reason for the placement change; may be empty.
        reason: String,
    },
    /// A user restarted the replica.
    Restarted {
        /// The node that runs the replica.
        node: Name,
    },
    /// The replica was restarted, because one of its files has changed.
    Reloaded {
        /// The node that runs the replica.
        node: Name,
    },
    /// A singleton's previous holder is guaranteed to have stopped it.
    Released {
        /// The node that the replica is or was assigned to.
        node: Name,
        /// The evidence that the singleton has stopped.
        reason: String,
    },
}

impl PlacementEvent {
    pub(super) fn message(&self) -> String {
        match self {
            Self::Placed { node, reason } => format!("placed on {node}{}", reason_suffix(reason)),
            Self::Moved { from, to, reason } => format!("moved from {from} to {to}{}", reason_suffix(reason)),
            Self::Replaced { node, reason } => format!("replaced on {node}{}", reason_suffix(reason)),
            Self::Removed { node, reason } => format!("removed from {node}{}", reason_suffix(reason)),
            Self::Reloaded { node } => format!("restarted on {node}: a file has changed"),
            Self::Restarted { node } => format!("restarted on {node}: requested by a user"),
            Self::Released { node, reason } => format!("released by {node}: {reason}"),
        }
    }
}

impl From<&Change> for EventDetails {
    fn from(change: &Change) -> Self {
        let reason = change.reason.clone();
        let event = match &change.kind {
            ChangeKind::Place { to } => PlacementEvent::Placed { node: to.node.clone(), reason },
            ChangeKind::Move { from, to } => PlacementEvent::Moved { from: from.clone(), to: to.node.clone(), reason },
            ChangeKind::Replace { to } => PlacementEvent::Replaced { node: to.node.clone(), reason },
            ChangeKind::Remove { from } => PlacementEvent::Removed { node: from.clone(), reason },
        };
        Self::Placement { replica: change.replica.clone(), event }
    }
}
