use icefield_spec::{Name, ReplicaIndex};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The logs of a service's replicas that no longer run where they were.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivedLogs {
    /// The schema version of the response.
    pub schema: u32,
    /// The logs, by replica and node.
    pub logs: Vec<ArchivedLog>,
}

/// The log of a replica that no longer runs on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ArchivedLog {
    /// The replica's index in its service.
    pub index: ReplicaIndex,
    /// The node that still has the log.
    pub node: Name,
}
