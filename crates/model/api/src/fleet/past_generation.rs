use std::collections::BTreeMap;

use icefield_plan::Generation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A past generation of a node, as its agent has stored it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PastGeneration {
    /// The schema version of the response.
    pub schema: u32,
    /// The stored version of the node config.
    pub generation: Generation,
    /// The closure of its NixOS system, with each path's size in bytes; absent if the node config has no system, or the system is no longer
    /// in the node's store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closure: Option<BTreeMap<String, u64>>,
}
