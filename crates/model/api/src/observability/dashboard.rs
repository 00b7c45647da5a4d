//! The types that only the dashboard needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_spec::{Name, Revision, ServiceName, Spec, StackName, Unit, Update};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Condition, NodeState, ReplicaState, ReplicaStatus, Role, RolloutStatus, ServerStatus, ServiceStatus, Severity,
};

/// One server-sent event of the live view. The first is a full snapshot, and later ones are deltas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LiveUpdate {
    /// The cluster's name; none before the first apply.
    pub cluster: Option<Name>,
    /// The status of each control plane server.
    pub servers: Vec<ServerStatus>,
    /// The most urgent conditions.
    pub conditions: Vec<Condition>,
    /// The number of the newest event.
    pub last_event: u64,
    /// The nodes; null for one that is gone.
    pub nodes: BTreeMap<Name, Option<LiveNode>>,
    /// The services; null for one that is gone.
    pub services: BTreeMap<ServiceName, Option<LiveService>>,
}

/// A node in the live view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LiveNode {
    /// The node's `zone` label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's state.
    pub state: NodeState,
    /// The CPU and memory utilization of its replicas, and its disk utilization, in percent; absent until measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<[u8; 3]>,
    /// The CPU time and the memory that its replicas reserve, in percent.
    pub reserved: [u8; 2],
    /// The number of its replicas in each state.
    pub replicas: BTreeMap<ReplicaState, u32>,
}

/// A service in the live view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LiveService {
    /// The desired revision.
    pub revision: Revision,
    /// The desired number of replicas.
    pub desired: u32,
    /// The number of healthy replicas.
    pub healthy: u32,
    /// The number of healthy replicas of that revision.
    pub updated: u32,
    /// True if it is scaled to zero until the next request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asleep: bool,
    /// The restarts of its replicas.
    pub restarts: u32,
    /// The last rollout, unless it is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// The message of a replica that is not healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The fraction of its requests that have failed in the last minutes, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errors: Option<u16>,
    /// The most severe alert among its SLOs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert: Option<Severity>,
}

/// A service with the unit of each revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceDetail {
    /// The service's status.
    pub status: ServiceStatus,
    /// The running revisions, and those available for a rollback.
    pub units: BTreeMap<Revision, Arc<Unit>>,
    /// The strategy of its rollouts; absent if it is no longer declared.
    pub update: Option<Update>,
}

/// The replicas of services that are placed on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeReplicas {
    /// The replicas, each with its service.
    pub replicas: Vec<(ServiceName, ReplicaStatus)>,
}

/// The caller, as a server knows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CallerStatus {
    /// The user's name; absent for the developer of a cluster without users.
    pub name: Option<Name>,
    /// The user's role.
    pub role: Role,
    /// The teams whose namespaces and environments the user may change; all if empty.
    pub namespaces: BTreeSet<Name>,
    /// The cluster's name; absent until a file is applied.
    pub cluster: Option<Name>,
}

/// Starlark files to evaluate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EvaluateRequest {
    /// The name of the entry file.
    pub root: String,
    /// The contents of all files, by base name.
    pub files: BTreeMap<String, String>,
    /// The stack that the files define; absent for the cluster-wide stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<StackName>,
}

/// The result of an evaluation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EvaluateResponse {
    /// The spec; absent if the files have errors.
    pub spec: Option<Spec>,
    /// The errors and the warnings, as the command line shows them.
    pub messages: String,
}
