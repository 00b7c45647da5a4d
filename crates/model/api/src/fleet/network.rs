use icefield_plan::{GenerationNumber, NodeNetwork};
use icefield_spec::{Millis, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::StateVersion;

/// A long poll for a node's view of the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkWatch {
    /// The cursor of the view that the agent has.
    pub known: Option<NetworkCursor>,
    /// The maximum time to wait for a change; at most five minutes.
    pub wait: Millis,
}

/// The identity and age of a node's view of the cluster network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkCursor {
    /// The node's generation. Unlike the version, it also rises when the cluster is restored from a backup.
    pub generation: GenerationNumber,
    /// The version of the state that the view is derived from.
    pub version: StateVersion,
    /// The hash of the view.
    pub revision: Revision,
}

/// The response to a [`NetworkWatch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NetworkUpdate {
    /// The wait has expired.
    Unchanged,
    /// The view has changed.
    Changed {
        /// The cursor for the next request.
        cursor: NetworkCursor,
        /// The whole view.
        network: Box<NodeNetwork>,
    },
}

/// The result of a server's attempt to connect back to an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DialBack {
    /// The request came from the node's own address, so there is no NAT in between.
    SameAddress,
    /// The request came from another address, but the agent responds at its own.
    Reachable,
    /// The request came from another address, and the agent does not respond at its own.
    BehindNat,
}

impl NetworkCursor {
    /// True if this view differs from `known`, and is not the older one of a server that lags behind.
    pub fn supersedes(&self, known: &Self) -> bool {
        self.revision != known.revision && (self.generation, self.version) >= (known.generation, known.version)
    }
}
