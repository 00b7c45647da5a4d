use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use icefield_agent_core::{Moment, align_down};
use icefield_api::{
    AgentUrl, Alive, BackupReport, Capacity, ClockReport, ClusterVersion, Driver, FullDisk, Heartbeat, HeartbeatReply,
    Line, LogSinkFailure, NodeProblem, NodeProblemKind, ReplicaReport, SystemReport, TrustRevisions, VolumeCopy,
    VolumeInventory, WatchedNode,
};
use icefield_client::{ClientError, HeartbeatBackoff, HeartbeatStream};
use icefield_plan::{GenerationNumber, NodeLink, ReplicaId};
use icefield_runtime::data::{DiskMonitor, DiskState};
use icefield_runtime::time::{Alarm, Uptime};
use icefield_spec::{Host, Millis, Name, Revision, ServiceName, Timestamp};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Servers;
use super::clock::ClockReporter;
use crate::Timings;
use crate::outbox::Outbox;

/// The node status that heartbeats carry, such as the applied generation and the replica states.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Report {
    pub(crate) generation: GenerationNumber,
    /// The replica reports, each with its last transition time.
    pub(crate) replicas: Vec<(Moment, ReplicaReport)>,
    pub(crate) preparing: Vec<ReplicaId>,
    pub(crate) endpoints: BTreeMap<ServiceName, Option<Revision>>,
    pub(crate) problems: Vec<NodeProblem>,
    pub(crate) unreadable_config: Option<icefield_api::Line>,
    pub(crate) info: icefield_api::NodeInfo,
    pub(crate) link: NodeLink,
    pub(crate) floating_ips: Vec<icefield_api::FloatingIpReport>,
    pub(crate) system: Option<SystemReport>,
    pub(crate) foreign_ports: Vec<u16>,
    pub(crate) killed: Vec<(icefield_plan::ReplicaId, icefield_spec::Bytes)>,
    pub(crate) archived_logs: Vec<ReplicaId>,
    pub(crate) demand: Vec<ServiceName>,
    pub(crate) inventory: Option<VolumeInventory>,
    pub(crate) backups: Vec<BackupReport>,
    pub(crate) archives: Vec<icefield_api::WalReport>,
    pub(crate) copies: Vec<VolumeCopy>,
    pub(crate) standbys: Vec<icefield_api::StandbyReport>,
    pub(crate) departing: bool,
    pub(crate) log_sinks: Vec<LogSinkFailure>,
}

/// A heartbeat that a server has acknowledged.
#[derive(Debug)]
pub(crate) struct AckedHeartbeat {
    pub(crate) reply: HeartbeatReply,
    /// The time at which the heartbeat was sent.
    pub(crate) sent: Uptime,
}

/// Sends heartbeats to the servers, periodically and after every change.
pub(crate) struct Heartbeats {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) address: Host,
    pub(crate) api: Option<AgentUrl>,
    /// The URL at which other nodes can fetch closures from this one, if they can.
    pub(crate) cache: Option<AgentUrl>,
    pub(crate) capacity: Capacity,
    pub(crate) drivers: Vec<Driver>,
    pub(crate) timings: Timings,
    /// The agent's data directory, whose disk is watched.
    pub(crate) data: PathBuf,
    /// The monotonic epoch that [`Moment`] values are relative to.
    pub(crate) monotonic_epoch: Instant,
    /// The agent's wall-clock start time.
    pub(crate) started: Timestamp,
    /// The boot ID of this machine.
    pub(crate) boot: Option<Line>,
    /// The device and the inode of `data`.
    pub(crate) directory: Option<[u64; 2]>,
    /// The newest measurement of the machine's clock.
    pub(crate) clock: watch::Receiver<Option<ClockReport>>,
    /// The send time of the last heartbeat that a server with a quorum has acknowledged.
    pub(crate) contact: watch::Sender<Uptime>,
    /// The peer that this node is assigned to probe.
    pub(crate) watched: watch::Sender<Option<WatchedNode>>,
}

impl Heartbeats {
    /// The minimum time between two heartbeats, so that quick changes are sent together.
    const MIN_INTERVAL: Duration = Duration::from_millis(20);
    /// The timeout for the final heartbeat at shutdown.
    const FINAL_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);

    pub(crate) async fn run(
        self,
        mut alarm: Alarm,
        mut report: watch::Receiver<Report>,
        events: Outbox<AckedHeartbeat>,
    ) {
        let mut interval = self.timings.heartbeat;
        let mut backoff = HeartbeatBackoff::default();
        let mut is_acked = true;
        let mut has_connected = false;
        // The number of the newest report, and whether a server has it already.
        let mut number = 1;
        let mut known = false;
        let mut announced = None;
        let mut supports = ClusterVersion::of_this_machine();
        let mut disk = DiskMonitor::start(self.data.clone());
        let mut clock = ClockReporter::new(self.clock.clone());
        let mut leader_requests = self.servers.leader_requests();
        let mut stream = HeartbeatStream::default();
        report.mark_unchanged();
        loop {
            let sent = Instant::now();
            let boot = Uptime::now();
            let time_limit = backoff.timeout();
            let previous = std::mem::replace(&mut supports, ClusterVersion::of_this_machine());
            if report.has_changed().unwrap_or(false)
                || disk.has_changed()
                || clock.is_due(interval)
                || supports != previous
            {
                number += 1;
                known = false;
            }
            let is_followed = self.servers.follows_endpoints() || report.borrow().endpoints.is_empty();
            let quiet = !leader_requests.borrow_and_update().has_changed() && is_followed && is_acked;
            let alive = known.then_some(Alive { started: self.started, number, quiet });
            let overdue = async {
                // The response nearly always comes in time. The alarm is then set for the next heartbeat already.
                alarm.at(self.next_after(sent, interval).min(sent + time_limit)).await;
                alarm.at(sent + time_limit).await;
            };
            let server = self.servers.client().preferred();
            let sending = async {
                match alive {
                    Some(alive) => self.send_keepalive(&mut stream, &alive, interval).await,
                    None => self.send_report(&mut report, &mut disk, &mut clock, number).await,
                }
            };
            let answer = tokio::select! {
                biased;
                answer = sending => answer.map_err(Some),
                () = overdue => Err(None),
            };
            let next = match answer {
                Ok(reply) => {
                    if !has_connected {
                        tracing::info!("connected to a server");
                    } else if !is_acked {
                        tracing::info!("reconnected to a server");
                    }
                    (has_connected, is_acked) = (true, true);
                    known = !reply.unknown;
                    interval = reply.interval.duration().max(Self::MIN_INTERVAL);
                    backoff.record_success(&reply);
                    if let Some(time) = reply.time {
                        clock.record_response(sent, time);
                    }
                    self.servers.notify_if_server_changed(server);
                    self.take(AckedHeartbeat { reply, sent: boot }, &mut announced, &events);
                    if known { self.next_after(sent, interval) } else { sent + Self::MIN_INTERVAL }
                }
                Err(error) => {
                    known &= error.as_ref().is_none_or(ClientError::is_transient);
                    if error.is_none() && backoff.should_fail_over() {
                        self.servers.fail_over();
                    }
                    let is_busy = self.failed(error, std::mem::replace(&mut is_acked, false));
                    let delay = backoff.failed(is_busy);
                    sent + if is_busy { delay } else { delay.min(interval) }
                }
            };
            tokio::select! {
                // While no server is reachable, changes do not cause extra heartbeats.
                changed = report.changed(), if is_acked => {
                    if changed.is_err() {
                        return;
                    }
                    report.mark_changed();
                    alarm.at(sent + Self::MIN_INTERVAL).await;
                }
                Ok(()) = leader_requests.changed(), if is_acked => {
                    leader_requests.mark_changed();
                    alarm.at(sent + Self::MIN_INTERVAL).await;
                }
                () = alarm.at(next) => {}
            }
        }
    }

    /// Handles a response. The main loop is woken only if it differs from `announced`, the previous one.
    fn take(
        &self,
        heartbeat: AckedHeartbeat,
        announced: &mut Option<(GenerationNumber, Option<TrustRevisions>, Option<Revision>)>,
        events: &Outbox<AckedHeartbeat>,
    ) {
        let reply = &heartbeat.reply;
        // A leader on this machine still answers after a new system has cut off its network.
        if !reply.no_quorum {
            self.contact.send_replace(heartbeat.sent);
        }
        self.servers.set_interval(Some(reply.interval.duration()));
        if *self.watched.borrow() != reply.watch {
            self.watched.send_replace(reply.watch.clone());
        }
        self.servers.set_leader(reply.leader.as_ref());
        let content = (reply.generation, reply.trust, reply.servers);
        if announced.replace(content) != Some(content) || reply.fence.is_some() || !reply.endpoints.is_empty() {
            events.send(heartbeat);
        }
    }

    /// Handles an error, or with `None` a timeout. Returns true if the servers may be overloaded.
    fn failed(&self, error: Option<ClientError>, is_first: bool) -> bool {
        match &error {
            Some(error) if is_first => {
                tracing::warn!(%error, "heartbeat failed; replicas keep running")
            }
            None if is_first => tracing::warn!("heartbeat timed out; replicas keep running"),
            _ => {}
        }
        // A server that permanently rejects the heartbeat may still serve the node's config.
        self.servers.set_interval(error.as_ref().filter(|error| !error.is_transient()).map(|_| self.timings.heartbeat));
        error.is_none_or(|error| error.is_busy())
    }

    /// Returns the time of the next heartbeat, given that the last one was sent at `sent`.
    fn next_after(&self, sent: Instant, interval: Duration) -> Instant {
        self.monotonic_epoch + align_down(sent + interval - self.monotonic_epoch, interval)
    }

    /// Sends a keepalive for a report that the server already has. `interval` is the heartbeat interval.
    async fn send_keepalive(
        &self,
        stream: &mut HeartbeatStream,
        alive: &Alive,
        interval: Duration,
    ) -> Result<HeartbeatReply, ClientError> {
        let client = self.servers.client();
        if HeartbeatBackoff::is_frequent(interval) {
            return stream.send(&client, &self.node, alive).await;
        }
        // The heartbeats of a large fleet are rare, and a stream for each of its agents would cost the servers much memory.
        *stream = HeartbeatStream::default();
        client.alive(&self.node, alive).await
    }

    /// Sends the full report.
    async fn send_report(
        &self,
        report: &mut watch::Receiver<Report>,
        disk: &mut DiskMonitor,
        clock: &mut ClockReporter,
        number: u64,
    ) -> Result<HeartbeatReply, ClientError> {
        let (clock, runaway_ppm) = clock.take();
        let DiskState { full, warning, failure } = disk.state();
        let mut heartbeat =
            Heartbeat { clock, runaway_ppm, ..self.heartbeat(&report.borrow_and_update(), full, number) };
        // The disk of a developer's machine is not the cluster's business.
        let warning = warning.filter(|_| !crate::host::shares_machine(self.address.as_str()));
        heartbeat.problems.extend(warning.map(|warning| NodeProblem::new(NodeProblemKind::DiskFilling, warning)));
        heartbeat.problems.extend(failure.map(|failure| NodeProblem::new(NodeProblemKind::DiskFailing, failure)));
        self.servers.client().heartbeat(&self.node, &heartbeat).await
    }

    /// Sends the final heartbeat of an agent whose replicas are stopping, so that the servers need not wait for its lease to expire.
    pub(crate) async fn send_leaving(&self, report: &Report) {
        // Without a response, the lease simply expires.
        self.send_last(Heartbeat { leaving: true, ..self.heartbeat(report, None, 0) }).await;
    }

    /// Sends the final heartbeat before an agent restart. Returns the fencing deadline of singletons.
    pub(crate) async fn send_restarting(&self, report: &Report) -> Option<Uptime> {
        let sent = Uptime::now();
        let reply = self.send_last(Heartbeat { returning: true, ..self.heartbeat(report, None, 0) }).await?;
        Some(sent + reply.fence?)
    }

    async fn send_last(&self, heartbeat: Heartbeat) -> Option<HeartbeatReply> {
        let client = self.servers.client();
        let error = match timeout(Self::FINAL_HEARTBEAT_TIMEOUT, client.heartbeat(&self.node, &heartbeat)).await {
            Ok(Ok(reply)) => return Some(reply),
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(error, "cannot tell the servers that this agent exits; the node's lease may expire");
        None
    }

    fn heartbeat(&self, report: &Report, disk: Option<FullDisk>, number: u64) -> Heartbeat {
        let now = self.monotonic_epoch.elapsed();
        let since = |(since, replica): &(Moment, ReplicaReport)| {
            let millis = u64::try_from(now.saturating_sub(*since).as_millis()).unwrap_or(u64::MAX);
            ReplicaReport { since: Millis::new(millis.min(Millis::MAX.get())), ..replica.clone() }
        };
        Heartbeat {
            started: self.started,
            number,
            address: self.address.clone(),
            api: self.api.clone(),
            cache: self.cache.clone(),
            link: report.link.clone(),
            floating_ips: report.floating_ips.clone(),
            capacity: self.capacity,
            drivers: self.drivers.clone(),
            info: icefield_api::NodeInfo { supports: ClusterVersion::of_this_machine(), ..report.info.clone() },
            generation: report.generation,
            replicas: report.replicas.iter().map(since).collect(),
            preparing: report.preparing.clone(),
            endpoints: report.endpoints.clone(),
            problems: report.problems.clone(),
            unreadable_config: report.unreadable_config.clone(),
            system: report.system.clone(),
            foreign_ports: report.foreign_ports.clone(),
            killed: report.killed.clone(),
            archived_logs: report.archived_logs.clone(),
            demand: report.demand.clone(),
            inventory: report.inventory.clone(),
            backups: report.backups.clone(),
            archives: report.archives.clone(),
            copies: report.copies.clone(),
            standbys: report.standbys.iter().map(|one| one.clone().at(icefield_runtime::time::unix_time())).collect(),
            departing: report.departing,
            log_sinks: report.log_sinks.clone(),
            disk,
            boot: self.boot.clone(),
            directory: self.directory,
            clock: self.clock.borrow().clone(),
            runaway_ppm: None,
            leaving: false,
            returning: false,
        }
    }
}
