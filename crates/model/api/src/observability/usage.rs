use icefield_plan::ReplicaId;
use icefield_spec::{Bytes, Millis, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Heartbeat;
use crate::protocol::bounded;

/// The resources that the replicas of some nodes use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// The schema version of the response.
    pub schema: u32,
    /// The nodes whose agents have responded.
    pub nodes: Vec<NodeUsage>,
    /// The nodes whose agents have not responded in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<Name>,
}

/// The resources that the replicas of a node use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeUsage {
    /// The node whose usage was measured.
    pub node: Name,
    /// The time of this measurement, in milliseconds since the node's start.
    pub at: Millis,
    /// The usage of each running replica on the node.
    #[serde(deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_REPLICAS }>")]
    pub replicas: Vec<ReplicaUsage>,
}

/// The resources that a replica uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaUsage {
    /// The replica whose usage was measured.
    #[schemars(with = "String")]
    pub replica: ReplicaId,
    /// The number of its run. After a restart, the CPU time begins at zero again.
    pub run: u64,
    /// The CPU time that its processes have used, in microseconds.
    pub cpu_time: u64,
    /// Its working set: the memory in use, excluding reclaimable page cache.
    pub memory: Bytes,
    /// The memory limit; absent if it is unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<Bytes>,
}
