use std::collections::BTreeMap;

use icefield_plan::ReplicaId;
use icefield_plan::{Endpoint, GenerationNumber, NodeLink};
use icefield_spec::{Bytes, Cpu, Host, Millis, Name, PortRange, Revision, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::bounded;
use crate::{
    AgentUrl, Driver, FullDisk, Line, LogSinkFailure, NodeInfo, ReplicaState, SystemReport, TrustRevisions, VolumeCopy,
    VolumeInventory,
};

/// An agent's regular report. The first one registers the node.
///
/// Much of it is shown to other nodes and to users, so this type bounds what a compromised node can inject: every string is parsed into a
/// newtype, and every list has a limit. Longer lists are rejected, except that drift is truncated to [`Heartbeat::MAX_DRIFT`] entries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Heartbeat {
    /// The time when the agent was started, in Unix milliseconds. It distinguishes the agent's reports from those of the agent before it.
    pub started: Timestamp,
    /// The sequence number, which increases monotonically until the agent restarts.
    pub number: u64,
    /// The address that replicas on this node listen on and are reached at.
    pub address: Host,
    /// The URL of the agent's own API (logs); absent if servers cannot reach it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<AgentUrl>,
    /// The URL of the cache at which the agent serves its store's closures to other nodes; absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<AgentUrl>,
    /// The node's connection to the cluster network.
    #[serde(default, skip_serializing_if = "NodeLink::is_default")]
    pub link: NodeLink,
    /// The floating IPs of the node's gateways.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_FLOATING_IPS }>"
    )]
    pub floating_ips: Vec<crate::FloatingIpReport>,
    /// The machine's resources. Values that the spec declares for the node take precedence, except for the ports.
    pub capacity: Capacity,
    /// The workload drivers that the agent supports, and the users that workloads may run as.
    #[serde(deserialize_with = "bounded::list::<_, _, { Heartbeat::MAX_DRIVERS }>")]
    pub drivers: Vec<Driver>,
    /// The node's software and architecture.
    #[serde(default, skip_serializing_if = "NodeInfo::is_empty")]
    pub info: NodeInfo,
    /// The number of the generation that the agent has begun to apply; 0 for none.
    pub generation: GenerationNumber,
    /// All replicas on the node, including those that are being stopped.
    #[serde(deserialize_with = "bounded::list::<_, _, { Heartbeat::MAX_REPLICAS }>")]
    pub replicas: Vec<ReplicaReport>,
    /// The replicas whose planned revision is being downloaded or unpacked, without an error so far.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_REPLICAS }>"
    )]
    pub preparing: Vec<ReplicaId>,
    /// The services whose endpoints the node's replicas use, each with the revision of the endpoints that the agent knows, if any.
    #[serde(deserialize_with = "bounded::map::<_, _, _, { Heartbeat::MAX_REPLICAS }>")]
    pub endpoints: BTreeMap<ServiceName, Option<Revision>>,
    /// The problems of the node itself.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_PROBLEMS }>"
    )]
    pub problems: Vec<crate::NodeProblem>,
    /// The report about the node's NixOS system; absent if the agent activates none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemReport>,
    /// The disk of the agent's directory, if it is nearly full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<FullDisk>,
    /// Dynamic ports assigned to replicas but held by processes outside the cluster. The replicas get new ports.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_FOREIGN_PORTS }>"
    )]
    pub foreign_ports: Vec<u16>,
    /// The replicas with `memory = auto()` that were just OOM-killed, each with its limit.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_OOM_KILLED }>"
    )]
    #[schemars(with = "Vec<(String, icefield_spec::Bytes)>")]
    pub killed: Vec<(ReplicaId, icefield_spec::Bytes)>,
    /// The replicas that no longer run on the node, but whose logs it still has. Those that ended last come first.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_ARCHIVED_LOGS }>"
    )]
    pub archived_logs: Vec<ReplicaId>,
    /// The services that scale to zero, and for which the node's gateways have recently had requests.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_DEMAND }>"
    )]
    pub demand: Vec<ServiceName>,
    /// The kernel's boot ID. It shows whether two agents run on the same machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<Line>,
    /// The device and the inode of the agent's directory. Agents on one machine take over each other's replicas only if they share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<[u64; 2]>,
    /// The node's volume inventory; absent until the agent has scanned its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inventory: Option<VolumeInventory>,
    /// The volumes that the node copies from others.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_COPIES }>"
    )]
    pub copies: Vec<VolumeCopy>,
    /// The volumes whose WAL the node archives.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_COPIES }>"
    )]
    pub archives: Vec<crate::WalReport>,
    /// The standby copies that the node keeps.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_COPIES }>"
    )]
    pub standbys: Vec<crate::StandbyReport>,
    /// The backup tasks of the node's config.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_BACKUP_TASKS }>"
    )]
    pub backups: Vec<crate::BackupReport>,
    /// The log sinks that are failing on this node.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::first::<_, _, { Heartbeat::MAX_LOG_SINKS }>"
    )]
    pub log_sinks: Vec<LogSinkFailure>,
    /// The time by the machine's clock, with its error; absent if the machine has neither chrony nor a receiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<crate::ClockReport>,
    /// The clock's drift relative to its server's, in parts per million, if it endangers leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runaway_ppm: Option<i32>,
    /// The reason why the agent cannot read its newest node config, such as a field of a later release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable_config: Option<Line>,
    /// True while the machine is about to shut down, and waits for its volumes to switch over to their standbys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub departing: bool,
    /// True in the last heartbeat before the machine shuts down; its replicas have stopped or are about to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// True in the last heartbeat of an agent whose replicas run on until another agent takes them over, as in an upgrade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub returning: bool,
}

impl Heartbeat {
    /// The maximum number of services in [`Self::demand`].
    pub const MAX_DEMAND: usize = 10_000;
    /// The maximum number of drivers that a node may report.
    pub const MAX_DRIVERS: usize = 256;
    /// The maximum number of replicas that a node may report, and the maximum number of services whose endpoints they use.
    pub const MAX_REPLICAS: usize = 10_000;
    /// The maximum number of entries of drift that are kept.
    pub const MAX_DRIFT: usize = 50;
    /// The maximum number of problems that are kept.
    pub const MAX_PROBLEMS: usize = 16;
    /// The maximum number of foreign ports that are kept.
    pub const MAX_FOREIGN_PORTS: usize = 256;
    /// The maximum number of entries of [`Self::killed`].
    pub const MAX_OOM_KILLED: usize = 64;
    /// The maximum number of replicas with logs that are kept.
    pub const MAX_ARCHIVED_LOGS: usize = 256;
    /// The maximum number of copies of volumes, and of standbys, that are kept.
    pub const MAX_COPIES: usize = 256;
    /// The maximum number of reports of backup tasks that are kept.
    pub const MAX_BACKUP_TASKS: usize = 52;
    /// The maximum number of failing log sinks that are kept.
    pub const MAX_LOG_SINKS: usize = 64;
    /// The maximum number of reports of floating IPs that are kept.
    pub const MAX_FLOATING_IPS: usize = 64;

    /// Creates the first report of an agent that was `started` at this time and runs nothing.
    pub fn new(started: Timestamp, address: Host, capacity: Capacity) -> Self {
        Self {
            started,
            number: 1,
            address,
            api: None,
            cache: None,
            link: NodeLink::default(),
            floating_ips: Vec::new(),
            capacity,
            drivers: Vec::new(),
            info: NodeInfo::default(),
            generation: GenerationNumber::NONE,
            replicas: Vec::new(),
            preparing: Vec::new(),
            endpoints: BTreeMap::new(),
            problems: Vec::new(),
            system: None,
            disk: None,
            foreign_ports: Vec::new(),
            killed: Vec::new(),
            archived_logs: Vec::new(),
            demand: Vec::new(),
            boot: None,
            directory: None,
            inventory: None,
            copies: Vec::new(),
            archives: Vec::new(),
            standbys: Vec::new(),
            backups: Vec::new(),
            log_sinks: Vec::new(),
            clock: None,
            runaway_ppm: None,
            unreadable_config: None,
            departing: false,
            leaving: false,
            returning: false,
        }
    }
}

/// A keepalive: the short heartbeat that an agent sends while nothing has changed since its last [`Heartbeat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alive {
    /// The time when the agent was started; see [`Heartbeat::started`].
    pub started: Timestamp,
    /// The number of the report that is still current; see [`Heartbeat::number`].
    pub number: u64,
    /// True if the agent knows that the endpoints which its replicas use have not changed. Only then may the heartbeat be answered
    /// without the leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
}

impl Alive {
    /// Creates a keepalive for report `number` of the agent started at `started`. It also requests endpoint changes.
    pub const fn new(started: Timestamp, number: u64) -> Self {
        Self { started, number, quiet: false }
    }
}

/// A machine's resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// The CPU capacity.
    pub cpu: Cpu,
    /// The memory capacity.
    pub memory: Bytes,
    /// The range from which dynamic ports are taken, if the agent was given one.
    pub ports: Option<PortRange>,
}

/// An agent's report about one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaReport {
    /// The ID of the reported replica.
    pub replica: ReplicaId,
    /// The revision that the replica runs.
    pub revision: Revision,
    /// The number of the restart that its process was started for; see [`icefield_plan::PlannedReplica::restart`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restart: u64,
    /// The replica's lifecycle state.
    pub state: ReplicaState,
    /// The replica's PID.
    pub pid: Option<u32>,
    /// The time the replica has spent in its current state.
    pub since: Millis,
    /// The number of restarts after its process exited unexpectedly.
    pub restarts: u32,
    /// True if it is in a crash loop. [`Self::state`] is then that of its current process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub crash_loop: bool,
    /// True if its last start failed for a reason that only a change of the service or the node removes, such as a missing executable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_start: bool,
    /// True if it passes its unit's `active` check, and false for a standby. Absent without such a check, or until its result is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<bool>,
    /// True if a file with `reload = restart()` has changed since its process started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_reload: bool,
    /// The hash of the [`icefield_plan::PlannedReplica::secret_versions`] that its process accepts: they are in its files, and it has
    /// passed a health check since. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_versions: Option<Revision>,
    /// The key of a volume that takes more space than its declared size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oversized_volume: Option<Name>,
    /// The systemd units of a NixOS container that do not work. They do not make it unhealthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit_failures: Option<Box<UnitFailures>>,
    /// The last error from loading a restored dump, until an attempt succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_error: Option<Line>,
    /// The exit reason of its last process, or the output of its health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Line>,
    /// The number of OOM kills among its processes that the replica survived.
    #[serde(default, skip_serializing_if = "is_default")]
    pub oom_kills: u32,
    /// The exit status of a process that is never restarted, once it has exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
}

impl ReplicaReport {
    /// The message of a running replica that is held for one-off commands.
    pub const HELD: &str = "its program is stopped for `icefield run`; `icefield service restart` ends that";
    /// The start of the message of a replica that is stopped because it was filling the disk.
    pub const EVICTED: &str = "evicted: ";
}

/// The systemd units of a NixOS container that do not work. Each field has names that are separated by spaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnitFailures {
    /// The units that systemd has given up on.
    pub failed: Line,
    /// The units that have crashed, and that systemd restarts.
    pub restarting: Line,
}

impl std::fmt::Display for UnitFailures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lists = [("failed", &self.failed), ("restarting", &self.restarting)];
        let lists = lists.iter().filter(|(_, units)| !units.is_empty());
        f.write_str(&lists.map(|(state, units)| format!("{state} units: {units}")).collect::<Vec<_>>().join("; "))
    }
}

fn is_default(number: &u32) -> bool {
    *number == 0
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The exit of a process that is never restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Exit {
    /// The exit code, unless the process was killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i32>,
    /// The run duration.
    pub took: Millis,
}

/// A server's response to a [`Heartbeat`] and to an [`Alive`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeartbeatReply {
    /// The number of the node's newest generation; 0 for none.
    pub generation: GenerationNumber,
    /// The heartbeat interval.
    pub interval: Millis,
    /// The node's lease: it may be declared lost if no heartbeat comes for this time.
    pub lease: Millis,
    /// The fencing lease: the time for which the node may run its singletons, counted from when the heartbeat was sent. If absent, the
    /// previous lease is not extended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Millis>,
    /// True if the server does not know the report that an [`Alive`] names. The agent must then send a [`Heartbeat`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// True if the server is a leader that the other servers no longer answer. Its own machine may be the one that is cut off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_quorum: bool,
    /// The endpoints that have changed since the revisions that the agent knows.
    pub endpoints: BTreeMap<ServiceName, Endpoints>,
    /// The revisions of the cluster's trusted and revoked certificates; absent in a cluster without certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<TrustRevisions>,
    /// The revision of the list of servers in [`crate::TrustResponse`]; absent in a cluster without certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<Revision>,
    /// The peer that the agent must probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch: Option<crate::WatchedNode>,
    /// The responding server's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<crate::ServerTime>,
    /// The URL of the leader, if the agent should move there because its fleet is small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

/// The endpoints of a service: its healthy replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoints {
    /// The hash of the list.
    pub revision: Revision,
    /// The endpoints, by index.
    pub endpoints: Vec<Endpoint>,
}

impl Endpoints {
    /// Creates a list with its hash.
    pub fn new(endpoints: Vec<Endpoint>) -> Self {
        Self { revision: Revision::of(&endpoints), endpoints }
    }
}
