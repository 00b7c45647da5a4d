use icefield_api::EventKind;
use icefield_spec::{Name, StorePath};
use serde::{Deserialize, Serialize};

use super::reason_suffix;

/// A step in a node's switch to another system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SystemEvent {
    /// The rollout of its base has reached the node.
    Requested {
        /// The target system.
        system: StorePath,
    },
    /// The node is being drained, because the new system requires a reboot.
    Draining,
    /// The node takes replicas again after its reboot.
    Uncordoned,
    /// The node runs the system and is healthy.
    Ready {
        /// The store path of the NixOS system.
        system: StorePath,
    },
    /// The node failed after the rollout had finished, and keeps the system that it has.
    Skipped {
        /// The reason why it failed.
        reason: String,
    },
    /// A user rolled the node back.
    Returned {
        /// The earlier system.
        system: StorePath,
        /// The node's base.
        base: Name,
    },
    /// The node rolled back automatically.
    RolledBack {
        /// The system that failed.
        system: StorePath,
        /// The reason; may be empty.
        reason: String,
    },
    /// The node could not switch to the system.
    Failed {
        /// The store path of the NixOS system.
        system: StorePath,
        /// The reason; may be empty.
        reason: String,
    },
}

impl SystemEvent {
    pub(super) const fn kind(&self) -> EventKind {
        match self {
            Self::Requested { .. } | Self::Ready { .. } | Self::Skipped { .. } => EventKind::Rollout,
            Self::Draining
            | Self::Uncordoned
            | Self::Returned { .. }
            | Self::RolledBack { .. }
            | Self::Failed { .. } => EventKind::Node,
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Requested { system } => format!("switching to {}", system.short()),
            Self::Draining => "draining: the new system requires a reboot".into(),
            Self::Uncordoned => "uncordoned after its reboot".into(),
            Self::Ready { system } => format!("runs {} and is healthy", system.short()),
            Self::Skipped { reason } => format!("skipped: {reason}"),
            Self::Returned { system, base } => {
                format!("rolling back to {}; pinned there until base {base} gets a new system", system.short())
            }
            Self::RolledBack { system, reason } => {
                format!("rolled back automatically from {}{}", system.short(), reason_suffix(reason))
            }
            Self::Failed { system, reason } => {
                format!("could not switch to {}{}", system.short(), reason_suffix(reason))
            }
        }
    }
}
