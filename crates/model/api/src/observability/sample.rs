//! The samples that agents send for the cluster's metrics history.

use std::collections::{BTreeMap, BTreeSet};

use icefield_plan::ReplicaId;
use icefield_spec::{Flow, MetricsEndpoint, Millis, RoutedRequests, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{Heartbeat, Line};

/// The measurements of a node since its last accepted sample.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSample {
    /// The running replicas, each with the cores and the bytes of memory that it uses. The cores are absent at first.
    #[serde(deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_REPLICAS }>")]
    #[schemars(with = "Vec<(String, Option<f32>, u64)>")]
    pub replicas: Vec<(ReplicaId, Option<f32>, u64)>,
    /// The application metrics of services, summed over their replicas on the node.
    #[serde(default, deserialize_with = "bounded::map::<_, _, _, { Heartbeat::MAX_REPLICAS }>")]
    pub services: BTreeMap<ServiceName, ServiceSample>,
    /// The requests that the node's gateways have routed to each service.
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "bounded::map::<_, _, _, { Heartbeat::MAX_REPLICAS }>"
    )]
    pub routed: BTreeMap<ServiceName, RoutedRequests>,
    /// The replicas that became healthy for the first time, each with its startup time since assignment.
    #[serde(default, deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_REPLICAS }>")]
    #[schemars(with = "Vec<(String, Millis)>")]
    pub starts: Vec<(ReplicaId, Millis)>,
    /// The used fraction of the disk with the agent's directory, from 0 to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<f32>,
    /// The round trips to another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<RoundTrips>,
    /// The state of the hardware.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<crate::Hardware>,
    /// The traffic of its replicas through the mesh, if the leader has asked for it.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Flow::MAX_PER_NODE }>"
    )]
    pub traffic: Vec<Flow>,
}

/// The application metrics of a service's replicas.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSample {
    /// The number of requests.
    pub requests: f64,
    /// The number of requests that have failed.
    pub errors: f64,
    /// The cumulative latency histogram of successful requests: ascending upper bounds in seconds, each with its count.
    #[serde(default, deserialize_with = "bounded::first::<_, _, { ServiceSample::MAX_HISTOGRAM_BUCKETS }>")]
    pub buckets: Vec<(f64, f64)>,
    /// The sums of its gauges, and the increases per second of its counters, by name.
    #[serde(default, deserialize_with = "bounded::map::<_, _, _, { ServiceSample::MAX_CUSTOM_METRICS }>")]
    pub values: BTreeMap<String, f64>,
    /// The error from scraping a replica, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Line>,
}

impl ServiceSample {
    /// The maximum number of buckets of a histogram.
    pub const MAX_HISTOGRAM_BUCKETS: usize = 64;
    /// The maximum number of gauges and counters.
    pub const MAX_CUSTOM_METRICS: usize = 16;
}

/// Round-trip time statistics between two nodes, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoundTrips {
    /// The median round-trip time.
    pub time: f32,
    /// The mean difference between one and the next (RFC 3550, section 6.4.1).
    pub jitter: f32,
}

/// The leader's response to a [`NodeSample`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SampleResponse {
    /// The time until the next sample is due.
    pub next: Millis,
    /// The services on the node that expose metrics.
    pub scrape: BTreeMap<ServiceName, MetricsEndpoint>,
    /// The gateways on the node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub gateways: BTreeSet<ServiceName>,
    /// The host and the port of another node's agent, to measure round trips to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// True if the next sample should include mesh traffic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub traffic: bool,
}
