use std::collections::BTreeMap;
use std::fmt;

use icefield_plan::GenerationNumber;
use icefield_spec::{Bytes, Cpu, StackName, Name, ReplicaIndex, Revision, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    BaseStatus, Condition, JobStatus, LogSinkFailure, NodeState, RebalanceStatus, RolloutPhase, Scale, Stale,
    SystemReport,
};

/// The status of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The version of the response's format.
    pub schema: u32,
    /// The index, which rises with every change of the status. A watch waits for one greater than a given index.
    /// Outdated answers have a separate index.
    pub index: u64,
    /// The cluster's name; none before the first apply.
    pub cluster: Option<Name>,
    /// The URL of the server that answered.
    pub api: String,
    /// The name of the leading server, if there is one.
    pub leader: Option<String>,
    /// The revision of the applied spec.
    pub revision: Option<Revision>,
    /// The servers.
    pub servers: Vec<ServerStatus>,
    /// Everything that is wrong, the most urgent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The rebalancing that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<RebalanceStatus>,
    /// The room that is kept for expected replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<crate::Reservation>,
    /// The nodes that went silent together and are therefore not declared lost for a while.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<HoldStatus>,
    /// The services, by name.
    pub services: Vec<ServiceStatus>,
    /// The jobs, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobStatus>,
    /// The bases that have a system, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bases: Vec<BaseStatus>,
    /// The nodes, by name.
    pub nodes: Vec<NodeStatus>,
    /// The declaration of each service, job and log sink that is not the fleet's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declared_by: BTreeMap<ServiceName, StackName>,
    /// The state that an outdated response is from; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// Nodes that went silent together. More likely than a failure of all of them, the network has failed, or the leader itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HoldStatus {
    /// The nodes, by name.
    pub nodes: Vec<Name>,
    /// The time when the first of them was held, in milliseconds since 1970 (UTC).
    pub since: Timestamp,
    /// The time when the first of them are declared lost if they stay silent, in milliseconds since 1970 (UTC). The
    /// others follow in batches.
    pub until: Timestamp,
}

/// The status of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerStatus {
    /// Its name.
    pub name: String,
    /// Its URL.
    pub api: String,
    /// True if it is the leader.
    pub leader: bool,
    /// True if it has a vote. A server without one is still catching up.
    pub voter: bool,
}

impl ServerStatus {
    /// The header with the leader's URL, in answers that a server has forwarded from the leader.
    pub const LEADER_HEADER: &str = "icefield-leader";
}

/// The status of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceStatus {
    /// Its name.
    pub name: ServiceName,
    /// The revision that its replicas are to have.
    pub revision: Revision,
    /// True for a daemon, which has one replica on every node that fits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub daemon: bool,
    /// The namespace whose quota it counts against.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The service's priority. If there is no room for all services, those of lower priority are stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    /// The wanted number of replicas; for a daemon, the number of nodes that fit.
    pub desired: u32,
    /// The fewest and the most replicas, if the cluster chooses their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto: Option<[u32; 2]>,
    /// The size of its replicas beside their use, if the cluster chooses it or can propose one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<crate::Sizing>,
    /// The override of the number of replicas, if it is not the file's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<Scale>,
    /// The number of replicas with a running process: in the states `running`, `healthy` and `unhealthy`.
    pub running: u32,
    /// The number of healthy replicas.
    pub healthy: u32,
    /// The number of healthy replicas of [`Self::revision`].
    pub updated: u32,
    /// The number of replicas whose state is unknown, because the answering server is not the leader; see
    /// [`ReplicaState::Unknown`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub unknown: u32,
    /// The rollout that is under way, or the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// The replicas, by index: the declared ones, and others that still have to stop.
    pub replicas: Vec<ReplicaStatus>,
}

/// The status of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// The revision before; none for a new service.
    pub from: Option<Revision>,
    /// The revision after.
    pub to: Revision,
    /// The rollout's state.
    pub state: RolloutState,
    /// The reason for the state, or the condition that the rollout waits for.
    pub message: String,
    /// The current phase; absent if the rollout is not under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<RolloutPhase>,
    /// True if a user has paused it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// The number of replicas that are healthy with a new process; absent unless the service is being restarted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted: Option<u32>,
    /// The time since when it waits for its next step, is paused, or has ended, in milliseconds since 1970 (UTC).
    pub since: Timestamp,
    /// The time when it started, in milliseconds since 1970 (UTC).
    pub started: Timestamp,
}

/// The state of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// The rollout is under way.
    Progressing,
    /// Every replica has the new revision and is healthy.
    Done,
    /// The rollout failed, and replicas stay as they are.
    Failed,
    /// The rollout failed, and replicas go back to the revision before.
    RollingBack,
    /// The rollout failed, and every replica has the revision before again.
    RolledBack,
    /// Another rollout replaced it before it had ended. Only past rollouts have this state.
    Superseded,
}

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaStatus {
    /// The replica's index in its service.
    pub index: ReplicaIndex,
    /// The node that it is on; none if it is not placed.
    pub node: Option<Name>,
    /// Its state.
    pub state: ReplicaState,
    /// The id of its process.
    pub pid: Option<u32>,
    /// The replica's ports, by name.
    pub ports: BTreeMap<Name, u16>,
    /// The revision that it has, or will have if it is pending.
    pub revision: Option<Revision>,
    /// The number of times that its process was restarted after it had ended by itself.
    pub restarts: u32,
    /// A message: why it is pending, or how its last process ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaState {
    /// It is not placed, or its node has not taken it up yet.
    Pending,
    /// It is being started.
    Starting,
    /// Its process runs, and its health check has not succeeded yet.
    Running,
    /// Its process runs, and its health check succeeds, if it has one.
    Healthy,
    /// Its process runs, and its health check has failed too often in a row.
    Unhealthy,
    /// It is being stopped.
    Stopping,
    /// Its process has ended or could not be started. It is started again after a pause.
    Failed,
    /// Its process has failed at least three times in a row, and the present one, if any, has not lasted yet.
    CrashLoop,
    /// Its process has succeeded and is not started again. This is how attempts of jobs end.
    Completed,
    /// It is placed, and only the leader knows its state, but another server gave the response.
    Unknown,
}

impl ReplicaState {
    /// Returns true if the replica has a running process.
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::Healthy | Self::Unhealthy)
    }
}

impl fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Stopping => "stopping",
            Self::Failed => "failed",
            Self::CrashLoop => "crash-loop",
            Self::Completed => "completed",
            Self::Unknown => "unknown",
        })
    }
}

/// The status of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// Its name.
    pub name: Name,
    /// Its state.
    pub state: NodeState,
    /// The node's labels, including the implied ones.
    pub labels: BTreeMap<String, String>,
    /// The address at which its replicas are reached.
    pub address: Option<String>,
    /// True if a machine has a certificate for this name, so that no other one can join under it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub enrolled: bool,
    /// The time when its agent was started, by the node's own clock, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Timestamp>,
    /// The CPU time that replicas may reserve on it in total.
    pub cpu: Cpu,
    /// The CPU time that its replicas reserve.
    pub cpu_used: Cpu,
    /// The memory that replicas may reserve on it in total.
    pub memory: Bytes,
    /// The memory that its replicas reserve.
    pub memory_used: Bytes,
    /// The number of replicas that are placed on it.
    pub replicas: u32,
    /// The number of its newest generation.
    pub generation: GenerationNumber,
    /// The number of the generation that its agent has begun to apply.
    pub applied: Option<GenerationNumber>,
    /// The agent's report about its NixOS system; absent if the agent activates none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemReport>,
    /// The time from which a lost node gets replicas again, if it is back and has to wait because it was lost too often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returns: Option<Timestamp>,
    /// Its risk of failing soon, if it shows signs of that and the spec asks for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub risk: Option<crate::Risk>,
    /// The agent's last measurement of its clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<crate::ClockReport>,
    /// The log sinks that do not get all output of the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log_sinks: Vec<LogSinkFailure>,
    /// The agent's message about the node: `"no cgroup: limits are not enforced"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
