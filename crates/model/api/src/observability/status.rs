use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use icefield_plan::GenerationNumber;
use icefield_spec::{Bytes, Cpu, Name, ReplicaIndex, Revision, ServiceName, StackName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    BaseStatus, Condition, JobStatus, LogSinkFailure, NodeState, RebalanceStatus, RolloutPhase, Scale, Stale,
    SystemReport,
};

/// The status of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The schema version of the response.
    pub schema: u32,
    /// The watch index, which increases with every status change. A watch blocks until it exceeds a given value. Stale reads have a
    /// separate index.
    pub index: u64,
    /// The cluster's name; none before the first apply.
    pub cluster: Option<Name>,
    /// The URL of the server that responded.
    pub api: String,
    /// The name of the leader, if there is one.
    pub leader: Option<String>,
    /// The revision of the applied spec.
    pub revision: Option<Revision>,
    /// The status of each control plane server.
    pub servers: Vec<ServerStatus>,
    /// The active conditions, most severe first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The silences that hold back alerts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silences: Vec<crate::Silence>,
    /// The rebalancing in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<RebalanceStatus>,
    /// The capacity reserved for forecast replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<crate::Reservation>,
    /// The nodes that became unreachable together, and are therefore not declared lost for a while.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<HoldStatus>,
    /// The services, by name.
    pub services: Vec<ServiceStatus>,
    /// The jobs, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobStatus>,
    /// The backups of each local volume in use, by owner and key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<crate::BackupStatus>,
    /// The standbys of the local volumes in use, by owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<crate::StandbyStatus>,
    /// The backups of the control plane, if it has a target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_backup: Option<crate::ClusterBackupStatus>,
    /// The bases that have a system, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bases: Vec<BaseStatus>,
    /// The nodes, by name.
    pub nodes: Vec<NodeStatus>,
    /// The stack of each service, job and log sink that is not the fleet's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declared_by: BTreeMap<ServiceName, StackName>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// Nodes that became unreachable together. A network partition or a faulty leader is more likely than all of them failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HoldStatus {
    /// The nodes, by name.
    pub nodes: Vec<Name>,
    /// The time when the first of them was held, in Unix milliseconds.
    pub since: Timestamp,
    /// The time when the first of them are declared lost if they stay unreachable, in Unix milliseconds. The others follow in batches.
    pub until: Timestamp,
}

/// The status of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerStatus {
    /// The name, unique within the cluster.
    pub name: String,
    /// The server's API URL.
    pub api: String,
    /// True if the server is the Raft leader.
    pub leader: bool,
    /// True if the server is a Raft voter. A non-voter is still catching up.
    pub voter: bool,
}

impl ServerStatus {
    /// The header with the leader's URL, in responses that a server has forwarded from the leader.
    pub const LEADER_HEADER: &str = "icefield-leader";
}

/// The status of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceStatus {
    /// The name, unique within the cluster.
    pub name: ServiceName,
    /// The desired revision.
    pub revision: Revision,
    /// True for a daemon, which has one replica on every node that fits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub daemon: bool,
    /// The namespace whose quota the service counts against.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The service's priority. When capacity is short, services of lower priority are preempted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    /// The desired number of replicas; for a daemon, the number of nodes that fit.
    pub desired: u32,
    /// The minimum and maximum replica count, if the service is autoscaled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto: Option<[u32; 2]>,
    /// The requested and used resources of its replicas, if the cluster sizes them or has a recommendation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<crate::Sizing>,
    /// The floating IP of a gateway; absent while its holder is unknown, as after a leader election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_ip: Option<crate::FloatingIpStatus>,
    /// The override of the number of replicas, if it is not the file's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<Scale>,
    /// The number of replicas with a running process: in the states `running`, `healthy` and `unhealthy`.
    pub running: u32,
    /// The number of healthy replicas.
    pub healthy: u32,
    /// The number of healthy replicas of [`Self::revision`].
    pub updated: u32,
    /// The number of replicas whose state is [`ReplicaState::Unknown`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub unknown: u32,
    /// The rollout in progress, or the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// The replicas, by index: the declared ones, and others that still have to stop.
    pub replicas: Vec<ReplicaStatus>,
}

impl ServiceStatus {
    /// True if the service has scaled to zero, and wakes on demand.
    pub const fn is_asleep(&self) -> bool {
        matches!(self.auto, Some([0, _])) && self.desired == 0 && self.scale.is_none()
    }
}

/// The status of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// The previous revision; none for a new service.
    pub from: Option<Revision>,
    /// The new revision.
    pub to: Revision,
    /// The rollout's state.
    pub state: RolloutState,
    /// The reason for the state, or the condition that the rollout waits for.
    pub message: String,
    /// The current phase; absent if the rollout is not in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<RolloutPhase>,
    /// True if a user has paused the rollout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// The number of replicas that are healthy with a new process; absent unless the service is being restarted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted: Option<u32>,
    /// True if it continues only after `icefield rollout promote`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_promotion: bool,
    /// The requested restarts of single replicas that have not begun.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queued_restarts: Vec<crate::QueuedRestart>,
    /// The time of its last transition (step, pause or completion), in Unix milliseconds.
    pub since: Timestamp,
    /// The rollout's start time, in Unix milliseconds.
    pub started: Timestamp,
}

/// The state of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// The rollout is in progress.
    Progressing,
    /// Every replica has the new revision and is healthy.
    Done,
    /// The rollout failed, and replicas stay as they are.
    Failed,
    /// The rollout failed, and replicas are rolling back to the previous revision.
    RollingBack,
    /// The rollout failed, and all replicas were rolled back to the previous revision.
    RolledBack,
    /// Another rollout replaced it before it had ended. Only past rollouts have this state.
    Superseded,
}

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaStatus {
    /// The replica's index in its service.
    pub index: ReplicaIndex,
    /// The replica's node; none if the replica is not scheduled.
    pub node: Option<Name>,
    /// The current lifecycle state.
    pub state: ReplicaState,
    /// The replica's PID.
    pub pid: Option<u32>,
    /// The replica's own address in the cluster network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<Ipv4Addr>,
    /// The replica's ports at the address of its node, by name.
    pub ports: BTreeMap<Name, u16>,
    /// The revision that the replica runs, or will run if pending.
    pub revision: Option<Revision>,
    /// The number of restarts after its process exited unexpectedly.
    pub restarts: u32,
    /// The reason why it is pending, or the exit reason of its last process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaState {
    /// The replica is not scheduled, or its node has not applied the assignment yet.
    Pending,
    /// The replica is starting.
    Starting,
    /// The replica is running, but has not passed its health check yet.
    Running,
    /// The replica is running and passes its health check, if any.
    Healthy,
    /// The replica is running, but its health check has reached the failure threshold.
    Unhealthy,
    /// The replica is stopping.
    Stopping,
    /// The replica exited or failed to start, and is restarted after a backoff.
    Failed,
    /// The replica failed at least three times in a row, and its current process, if any, is not stable yet.
    CrashLoop,
    /// The replica exited successfully and is not restarted, as for job attempts.
    Completed,
    /// The replica is placed, but its node has not reported to the answering server, which is a follower or a new leader.
    Unknown,
}

impl ReplicaState {
    /// Returns true if the replica is healthy or has completed.
    pub const fn is_successful(self) -> bool {
        matches!(self, Self::Healthy | Self::Completed)
    }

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
    /// The name, unique within the cluster.
    pub name: Name,
    /// The current lifecycle state.
    pub state: NodeState,
    /// The node's labels, including the implied ones.
    pub labels: BTreeMap<String, String>,
    /// The address at which its replicas are reached.
    pub address: Option<String>,
    /// True if a machine has a certificate for this name, so that no other one can join under it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub enrolled: bool,
    /// The time when its agent was started, by the node's own clock, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Timestamp>,
    /// The node's allocatable CPU.
    pub cpu: Cpu,
    /// The total CPU requests of its replicas.
    pub cpu_used: Cpu,
    /// The node's allocatable memory.
    pub memory: Bytes,
    /// The total memory requests of its replicas.
    pub memory_used: Bytes,
    /// The number of replicas scheduled on the node.
    pub replicas: u32,
    /// The number of its newest generation.
    pub generation: GenerationNumber,
    /// The number of the generation that its agent has begun to apply.
    pub applied: Option<GenerationNumber>,
    /// Its software and architecture.
    #[serde(default, skip_serializing_if = "crate::NodeInfo::is_empty")]
    pub info: crate::NodeInfo,
    /// The agent's report about its NixOS system; absent if the agent activates none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemReport>,
    /// The time when a flapping node becomes schedulable again, if it is back but was lost too often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returns: Option<Timestamp>,
    /// Its risk of failing soon, if it shows failure signals and the spec enables risk tracking.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub risk: Option<crate::Risk>,
    /// The agent's last measurement of its clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<crate::ClockReport>,
    /// The log sinks that are failing on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log_sinks: Vec<LogSinkFailure>,
    /// The problems that its agent reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<crate::NodeProblem>,
    /// A remark on its state: `"unreachable: the machine does not respond"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
