//! The counters that an agent reads when its metrics are scraped.

use std::collections::BTreeMap;

use icefield_plan::ReplicaId;
use icefield_spec::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{Heartbeat, Line};

/// The counters of a node and of its replicas.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCounters {
    /// The replicas that the node has.
    #[serde(deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_REPLICAS }>")]
    pub replicas: Vec<ReplicaCounters>,
    /// The traffic of the node's own network.
    pub network: NetworkCounters,
    /// The resources of the agent itself.
    pub agent: ProcessCounters,
    /// The DNS queries that the agent has answered itself, forwarded, and dropped.
    pub dns_queries: [u64; 3],
    /// The closures and packages that the agent has fetched, and the attempts that failed.
    pub fetches: [u64; 2],
}

/// The counters of one replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaCounters {
    /// The replica that these counters describe.
    #[schemars(with = "String")]
    pub replica: ReplicaId,
    /// The replica's container image, or else the kind and name of its executable.
    pub image: Line,
    /// The resources of its processes; absent while none runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<ProcessCounters>,
    /// The time the replica was CPU-throttled, in microseconds.
    pub throttled_time: u64,
    /// The traffic in the replica's network namespace; absent with host networking.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkCounters>,
    /// The number of OOM kills since the agent started.
    pub oom_kills: u64,
    /// The exit status of its last process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_exit: Option<LastExit>,
    /// The usage of the replica's volumes, by name.
    #[serde(default, deserialize_with = "bounded::map::<_, _, _, 64>")]
    pub volumes: BTreeMap<Name, VolumeCounters>,
}

/// The resources of one or several processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessCounters {
    /// The CPU time since their start, in microseconds.
    pub cpu_time: u64,
    /// The memory, in bytes.
    pub memory: u64,
}

/// The traffic of all non-loopback interfaces in a network namespace. Each pair is received, then transmitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkCounters {
    /// The byte counters.
    pub bytes: [u64; 2],
    /// The packet counters.
    pub packets: [u64; 2],
    /// The packets that were dropped.
    pub dropped: [u64; 2],
    /// The error counters.
    pub errors: [u64; 2],
}

/// The exit status of a replica's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastExit {
    /// The exit code; 128 + N if it was killed by signal N.
    pub code: i32,
    /// True if it was OOM-killed.
    pub out_of_memory: bool,
}

/// The disk usage of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeCounters {
    /// The used space, in bytes.
    pub used: u64,
    /// The volume's declared size in bytes, or else the size of its file system.
    pub capacity: u64,
    /// The inodes of its file system.
    pub inodes: u64,
    /// The inodes of its file system that are used.
    pub inodes_used: u64,
}

/// Targets for Prometheus, in the format of its `http_sd_config`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScrapeTargets(pub Vec<TargetGroup>);

/// Targets with the same labels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TargetGroup {
    /// The targets, as `host:port`.
    pub targets: Vec<String>,
    /// The Prometheus labels of the scrape targets.
    pub labels: BTreeMap<String, String>,
}
