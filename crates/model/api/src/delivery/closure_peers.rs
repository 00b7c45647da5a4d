use icefield_spec::{Name, StorePath};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The nodes that have a closure or are fetching it, for a node that needs it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClosurePeers {
    /// The schema version of the response.
    pub schema: u32,
    /// The closure's whole store path; absent if the asking node does not need the closure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<StorePath>,
    /// The peers to fetch from, best first; at most a handful. If empty, this node must fetch the closure from an upstream cache and seed
    /// it for others.
    pub peers: Vec<ClosurePeer>,
    /// The closure's contents, if the servers have it and the node needs it. The node trusts these hashes like a signature.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<crate::ClosureManifest>,
}

/// A node that serves closures from its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClosurePeer {
    /// The peer node to fetch the closure from.
    pub node: Name,
    /// The URL of its cache; see [`crate::Heartbeat::cache`].
    pub url: String,
}
