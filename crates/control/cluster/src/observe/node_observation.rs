use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{
    AgentUrl, BackupReport, BackupTaskState, ClockReport, CopyState, FullDisk, Heartbeat, Line, LogSinkFailure,
    ReplicaReport, StandbyReport, SystemReport, VolumeCopy, VolumeInventory,
};
use icefield_placement::ReplicaId;
use icefield_plan::{BackupTaskId, Epoch, GenerationNumber, StandbyId, VolumeId};
use icefield_spec::{Millis, Revision, ServiceName, Timestamp};

use super::predecessors::Predecessors;
use super::recent_gap::RecentGap;

/// The leader's latest knowledge of one node, from its heartbeats.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NodeObservation {
    /// The time of the last heartbeat.
    pub(crate) last_seen_at: Timestamp,
    /// The time of the agent's last full report.
    pub(crate) reported_at: Timestamp,
    /// The position of that report among those of all nodes, from 1.
    pub(super) serial: u64,
    /// This server's total stall time until `at`; see [`super::Observations`].
    pub(super) stalled_for: Millis,
    /// The longest recent gap between the node's heartbeats.
    pub(super) recent_gap: RecentGap,
    /// The expiry of the lease that allows the node to run singletons.
    pub(super) lease_expiry: Timestamp,
    /// The time when its agent was started.
    pub(super) started: Timestamp,
    /// The boot id of its machine, if the agent reports it.
    pub(super) boot: Option<Line>,
    /// The device and the inode of its agent's directory, if the agent reports them.
    pub(super) directory: Option<[u64; 2]>,
    pub(super) predecessors: Predecessors,
    /// The sequence number of the agent's last full report.
    pub(super) number: u64,
    /// The URL at which its agent serves closures from its store, if it does.
    pub(crate) cache: Option<AgentUrl>,
    /// The generation of the node config that the agent has begun to apply.
    pub(crate) generation: GenerationNumber,
    /// The problems that its agent reports.
    pub(crate) problems: Vec<icefield_api::NodeProblem>,
    /// The agent's report of its NixOS system, if it activates any.
    pub(crate) system: Option<SystemReport>,
    /// The disk of its agent's directory, if it is nearly full.
    pub(crate) disk: Option<FullDisk>,
    /// The dynamic ports occupied by unmanaged processes.
    pub(crate) foreign_ports: BTreeSet<u16>,
    /// The floating IPs of the node's gateways.
    pub(crate) floating_ips: Vec<icefield_api::FloatingIpReport>,
    /// The replicas with `memory = auto()` that were just OOM-killed, each with its limit.
    pub(crate) killed: Vec<(ReplicaId, icefield_spec::Bytes)>,
    /// The replicas that no longer run on the node, but whose logs are still there.
    pub(crate) archived_logs: Vec<ReplicaId>,
    /// The on-demand services for which its gateways have recently had requests.
    pub(crate) demand: Vec<ServiceName>,
    /// The node's volume inventory, once its agent has scanned the disk.
    pub(super) inventory: Option<Arc<VolumeInventory>>,
    /// The volumes that the node is copying from other nodes.
    pub(crate) copies: Vec<VolumeCopy>,
    /// The standby copies that it keeps.
    standbys: Vec<StandbyReport>,
    /// The reports of its backup tasks, and the time when they last changed.
    backups: Vec<BackupReport>,
    /// The volumes whose WAL it archives.
    pub(crate) archives: Vec<icefield_api::WalReport>,
    pub(crate) backups_changed_at: Timestamp,
    /// The log sinks with delivery failures.
    pub(crate) log_sinks: Vec<LogSinkFailure>,
    /// The last measurement of the node's clock accuracy.
    pub(crate) clock: Option<Arc<ClockReport>>,
    /// The clock drift relative to its server in ppm, if large enough to endanger leases.
    pub(crate) runaway_ppm: Option<i32>,
    /// The reason why its agent cannot read its newest config.
    pub(crate) unreadable_config: Option<Line>,
    /// True if its machine waits for switchovers before it shuts down.
    pub(crate) departing: bool,
    /// True if its agent has shut down and stopped its replicas.
    pub(crate) leaving: bool,
    /// True if its agent has exited to hand its replicas over to a new agent.
    pub(crate) handing_over: bool,
    /// The revisions of the endpoints that its agent knows, for the services that its replicas use.
    pub(crate) endpoints: BTreeMap<ServiceName, Option<Revision>>,
    /// The reports of all its replicas. Copies of the observations share them.
    pub(crate) replicas: Arc<BTreeMap<ReplicaId, ReplicaReport>>,
    /// The time when the download and unpacking of each replica ended; `None` until then.
    prepared_at: BTreeMap<ReplicaId, Option<Timestamp>>,
    /// True if the node's facts differ from its record, and changed too often lately to be recorded at once.
    pub(super) unrecorded: bool,
    /// The sessions of the servers that handle its heartbeats and relay its liveness.
    pub(super) relay_sessions: Vec<u64>,
}

impl NodeObservation {
    /// Creates an observation from a `heartbeat` that arrived at `at`, when this server's total stall time was `stalled_for`. `before` is
    /// the previous observation.
    pub(super) fn new(
        heartbeat: Heartbeat,
        serial: u64,
        at: Timestamp,
        stalled_for: Millis,
        before: Option<&Self>,
    ) -> Self {
        let predecessors = Predecessors::of(&heartbeat, before);
        let replicas: BTreeMap<_, _> =
            heartbeat.replicas.into_iter().map(|report| (report.replica.clone(), report)).collect();
        let prepared_at = (before.iter().flat_map(|before| &before.prepared_at))
            .filter(|(replica, _)| replicas.contains_key(*replica))
            .map(|(replica, ended)| (replica.clone(), ended.or(Some(at))))
            .chain(heartbeat.preparing.into_iter().map(|replica| (replica, None)))
            .collect();
        let mut observed = Self {
            last_seen_at: at,
            reported_at: at,
            serial,
            stalled_for,
            recent_gap: RecentGap::default(),
            lease_expiry: before.map_or(Timestamp::EPOCH, |before| before.lease_expiry),
            started: heartbeat.started,
            boot: heartbeat.boot,
            directory: heartbeat.directory,
            predecessors,
            number: heartbeat.number,
            cache: heartbeat.cache,
            generation: heartbeat.generation,
            problems: heartbeat.problems,
            system: heartbeat.system,
            // An agent's last heartbeat before its successor takes over does not report the disk.
            disk: if heartbeat.returning { before.and_then(|before| before.disk.clone()) } else { heartbeat.disk },
            floating_ips: heartbeat.floating_ips,
            foreign_ports: heartbeat.foreign_ports.into_iter().collect(),
            killed: heartbeat.killed,
            archived_logs: heartbeat.archived_logs,
            demand: heartbeat.demand,
            inventory: heartbeat.inventory.map(Arc::new),
            copies: heartbeat.copies,
            standbys: heartbeat.standbys,
            backups_changed_at: before
                .filter(|before| before.backups == heartbeat.backups)
                .map_or(at, |before| before.backups_changed_at),
            backups: heartbeat.backups,
            archives: heartbeat.archives,
            log_sinks: heartbeat.log_sinks,
            clock: heartbeat.clock.map(Arc::new),
            runaway_ppm: heartbeat.runaway_ppm,
            unreadable_config: heartbeat.unreadable_config,
            departing: heartbeat.departing,
            leaving: heartbeat.leaving,
            handing_over: heartbeat.returning,
            endpoints: heartbeat.endpoints,
            replicas: Arc::new(replicas),
            prepared_at,
            unrecorded: false,
            relay_sessions: Vec::new(),
        };
        // A restarted agent was not late; it was not running.
        if let Some(before) = before.filter(|before| before.started == observed.started) {
            observed.relay_sessions.clone_from(&before.relay_sessions);
            observed.recent_gap = before.recent_gap;
            observed.recent_gap.note(before.heartbeat_age(at, stalled_for), at);
        }
        observed
    }

    /// Records a heartbeat that confirms the last full report.
    pub(super) fn renew(&mut self, at: Timestamp, stalled_for: Millis) {
        let gap = self.heartbeat_age(at, stalled_for);
        self.recent_gap.note(gap, at);
        self.last_seen_at = at;
        self.stalled_for = stalled_for;
    }

    /// Returns the longest recent gap between its heartbeats.
    pub(crate) fn gap(&self, now: Timestamp) -> Millis {
        self.recent_gap.longest(now)
    }

    /// Returns the last time at which the node was downloading or unpacking what a replica needs.
    pub(crate) fn last_preparing(&self, replica: &ReplicaId, now: Timestamp) -> Option<Timestamp> {
        self.prepared_at.get(replica).map(|ended| ended.unwrap_or(now))
    }

    /// Returns the state of a volume's copy with this epoch; `None` if the node has not begun with it.
    pub(crate) fn copy(&self, id: VolumeId, epoch: Epoch) -> Option<&CopyState> {
        self.copies.iter().find(|copy| copy.id == id && copy.epoch == epoch).map(|copy| &copy.state)
    }

    /// Returns the report of a standby, and the time of its copy by this server's clock.
    pub(crate) fn standby(&self, id: StandbyId) -> Option<(&StandbyReport, Option<Timestamp>)> {
        let report = self.standbys.iter().find(|report| report.id == id)?;
        Some((report, report.copy.as_ref().map(|_| self.reported_at - report.age)))
    }

    /// Returns the reported state of a backup task.
    pub(crate) fn backup_task(&self, id: BackupTaskId) -> Option<&BackupTaskState> {
        self.backups.iter().find(|report| report.task == id).map(|report| &report.state)
    }

    /// Returns the time since its last heartbeat, excluding time in which this server was stalled.
    pub(super) fn heartbeat_age(&self, now: Timestamp, stalled_for: Millis) -> Millis {
        (now - self.last_seen_at) - (stalled_for - self.stalled_for)
    }

    /// Returns the services whose replicas serve in one of the two observations and not in the other.
    pub(super) fn services_that_differ<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a ServiceName> {
        let only_in = |one: &'a Self, other: &'a Self| {
            let serving =
                |report: &ReplicaReport| super::is_healthy(report).then_some((report.revision, report.active));
            let differing = one
                .replicas
                .iter()
                .filter(move |(id, report)| serving(report) != other.replicas.get(id).and_then(serving));
            differing.map(|(id, _)| &id.service)
        };
        only_in(self, other).chain(only_in(other, self))
    }

    /// Returns true if the status would show both alike. Times are ignored, because they pass without a visible change.
    pub(crate) fn has_same_status(&self, other: &Self) -> bool {
        let ageless = |report: &StandbyReport| StandbyReport { age: Millis::default(), ..report.clone() };
        self.generation == other.generation
            && self.handing_over == other.handing_over
            && self.problems == other.problems
            && self.unreadable_config == other.unreadable_config
            && self.system == other.system
            && self.log_sinks == other.log_sinks
            && self.inventory == other.inventory
            && self.standbys.iter().map(ageless).eq(other.standbys.iter().map(ageless))
            && ClockReport::are_equivalent(self.clock.as_deref(), other.clock.as_deref())
            && self.replicas.len() == other.replicas.len()
            && self.replicas.values().zip(other.replicas.values()).all(|(a, b)| shows_alike(a, b))
    }
}

/// Returns true if the status would show two reports of replicas alike.
pub(crate) fn shows_alike(a: &ReplicaReport, b: &ReplicaReport) -> bool {
    a.replica == b.replica
        && a.revision == b.revision
        && a.restart == b.restart
        && a.state == b.state
        && a.pid == b.pid
        && a.restarts == b.restarts
        && a.crash_loop == b.crash_loop
        && a.active == b.active
        && a.oversized_volume == b.oversized_volume
        && a.unit_failures == b.unit_failures
        && a.load_error == b.load_error
        && a.message == b.message
}
