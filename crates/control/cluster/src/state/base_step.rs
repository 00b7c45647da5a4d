use icefield_api::RolloutAction;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

/// A step of a base's rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum BaseStep {
    /// Asks nodes to run the target system.
    Advance {
        /// The nodes.
        nodes: Vec<Name>,
    },
    /// Drains a node that must be rebooted for its system.
    Drain {
        /// The node.
        node: Name,
    },
    /// Permits the reboot of a node without replicas.
    Permit {
        /// The node.
        node: Name,
    },
    /// Records that a node runs its system and was healthy for long enough.
    Prove {
        /// The node.
        node: Name,
    },
    /// Leaves a node as it is that failed after the rollout had ended.
    Leave {
        /// The node.
        node: Name,
        /// The reason.
        reason: String,
    },
    /// Makes nodes that were switched by hand follow the base again, like nodes that have just joined.
    Reclaim {
        /// The nodes.
        nodes: Vec<Name>,
    },
    /// Holds the rollout, because its trial succeeded.
    Hold,
    /// Goes on with the remaining nodes.
    Proceed,
    /// Completes the rollout: every node runs the target system and is healthy.
    Finish,
    /// Fails the rollout. It goes back if the base declares that, and otherwise stops where it is.
    Fail {
        /// The reason.
        reason: String,
    },
    /// Carries out a user's action.
    Steer {
        /// The action.
        action: RolloutAction,
    },
}
