use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use icefield_api::{
    AgentUrl, Alive, Capacity, Driver, FullDisk, Heartbeat, HeartbeatReply, Line, LogSinkTrouble, ReplicaReport,
    SystemReport, VolumeCopy,
};
use icefield_client::ClientError;
use icefield_plan::{GenerationNumber, ReplicaId};
use icefield_spec::{Host, Millis, Name, Revision, ServiceName, Timestamp};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::Servers;
use crate::Timings;
use crate::agent_loop::AgentEvent;
use crate::core::Moment;
use crate::data::DiskWatch;
use crate::time::{Alarm, Uptime, align_down};

/// The changing parts of a heartbeat.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Report {
    pub(crate) generation: GenerationNumber,
    /// The replicas, each with the moment at which its state began.
    pub(crate) replicas: Vec<(Moment, ReplicaReport)>,
    pub(crate) endpoints: BTreeMap<ServiceName, Option<Revision>>,
    pub(crate) message: Option<Line>,
    pub(crate) drift: Vec<Line>,
    pub(crate) system: Option<SystemReport>,
    pub(crate) foreign_ports: Vec<u16>,
    pub(crate) killed: Vec<(icefield_plan::ReplicaId, icefield_spec::Bytes)>,
    pub(crate) ended_logs: Vec<ReplicaId>,
    pub(crate) copies: Vec<VolumeCopy>,
    pub(crate) log_sinks: Vec<LogSinkTrouble>,
}

/// A heartbeat that a server has answered.
#[derive(Debug)]
pub(crate) struct AnsweredHeartbeat {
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
    /// The agent's data folder, whose disk is watched.
    pub(crate) data: PathBuf,
    /// The start from which moments are counted.
    pub(crate) beginning: Instant,
    /// The time of the agent's start.
    pub(crate) started: Timestamp,
    /// The boot id of this machine.
    pub(crate) boot: Option<Line>,
    /// The time at which the last answered heartbeat was sent.
    pub(crate) contact: watch::Sender<Uptime>,
}

impl Heartbeats {
    /// The minimum time between two heartbeats, so that quick changes are sent together.
    const APART: Duration = Duration::from_millis(20);
    /// The bounds of the time to wait for an answer. In between, it is a quarter of the lease, so that every server can be tried
    /// before the lease expires.
    const ANSWER: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(2));
    /// The time that the last heartbeat before the agent's end may take.
    const LAST_ANSWER: Duration = Duration::from_millis(500);

    pub(crate) async fn run(
        self,
        mut alarm: Alarm,
        mut report: watch::Receiver<Report>,
        events: mpsc::UnboundedSender<AgentEvent>,
    ) {
        let mut every = self.timings.heartbeat;
        let mut patience = Self::ANSWER.1;
        let mut answered = true;
        // The number of the newest report, and whether a server has it already.
        let mut number = 1;
        let mut known = false;
        let mut generation = None;
        let mut announcements = None;
        let mut disk = DiskWatch::start(self.data.clone());
        report.mark_unchanged();
        loop {
            let sent = Instant::now();
            let boot = Uptime::now();
            if report.has_changed().unwrap_or(false) || disk.has_changed() {
                (number, known) = (number + 1, false);
            }
            let overdue = async {
                // The answer nearly always comes in time. The alarm is then set for the next heartbeat already.
                alarm.at(self.next_after(sent, every).min(sent + patience)).await;
                alarm.at(sent + patience).await;
            };
            let answer = tokio::select! {
                biased;
                answer = self.send(&mut report, &mut disk, number, known) => Some(answer),
                () = overdue => None,
            };
            match answer {
                Some(Ok(reply)) => {
                    if !answered {
                        tracing::info!("a server answers again");
                    }
                    answered = true;
                    self.contact.send_replace(boot);
                    known = !reply.unknown;
                    every = reply.every.duration().max(Self::APART);
                    patience = (reply.lease.duration() / 4).clamp(Self::ANSWER.0, Self::ANSWER.1);
                    // The agent's loop is woken for news only.
                    let news = generation.replace(reply.generation) != Some(reply.generation);
                    let announced = (reply.trust, reply.servers);
                    let news = announcements.replace(announced) != Some(announced) || news;
                    if news || reply.fence.is_some() || !reply.endpoints.is_empty() {
                        let heartbeat = AnsweredHeartbeat { reply, sent: boot };
                        if events.send(AgentEvent::HeartbeatAnswered(heartbeat)).is_err() {
                            return;
                        }
                    }
                    if !known {
                        every = Self::APART;
                    }
                }
                Some(Err(error)) => {
                    if answered {
                        tracing::warn!(%error, "the heartbeat was not taken; replicas go on as they are");
                    }
                    (answered, known) = (false, false);
                }
                None => {
                    if answered {
                        tracing::warn!("no answer to the heartbeat; replicas go on as they are");
                    }
                    (answered, known) = (false, false);
                    self.servers.skip_silent();
                }
            }
            tokio::select! {
                // While no server answers, changes do not cause extra heartbeats.
                changed = report.changed(), if answered => {
                    if changed.is_err() {
                        return;
                    }
                    report.mark_changed();
                    alarm.at(sent + Self::APART).await;
                }
                () = alarm.at(self.next_after(sent, every)) => {}
            }
        }
    }

    /// Returns the time of the heartbeat that follows one that was `sent` then.
    fn next_after(&self, sent: Instant, every: Duration) -> Instant {
        self.beginning + align_down(sent + every - self.beginning, every)
    }

    /// Sends the full report. If a server already knows the report with this number, it only confirms that this is still true.
    async fn send(
        &self,
        report: &mut watch::Receiver<Report>,
        disk: &mut DiskWatch,
        number: u64,
        known: bool,
    ) -> Result<HeartbeatReply, ClientError> {
        let client = self.servers.client();
        if known {
            return client.alive(&self.node, &Alive { started: self.started, number }).await;
        }
        let heartbeat = self.heartbeat(&report.borrow_and_update(), disk.full(), number);
        client.heartbeat(&self.node, &heartbeat).await
    }

    /// Sends the last heartbeat of an agent whose replicas have ended or are about to: nobody needs to wait until its lease
    /// expires.
    pub(crate) async fn send_leaving(&self, report: &Report) {
        // Without an answer, the lease simply expires.
        self.send_last(Heartbeat { leaving: true, ..self.heartbeat(report, None, 0) }).await;
    }

    /// Sends the last heartbeat of an agent that another one will follow. Returns the time until which singletons may run.
    pub(crate) async fn send_returning(&self, report: &Report) -> Option<Uptime> {
        let sent = Uptime::now();
        let reply = self.send_last(Heartbeat { returning: true, ..self.heartbeat(report, None, 0) }).await?;
        Some(sent + reply.fence?)
    }

    async fn send_last(&self, heartbeat: Heartbeat) -> Option<HeartbeatReply> {
        timeout(Self::LAST_ANSWER, self.servers.client().heartbeat(&self.node, &heartbeat)).await.ok()?.ok()
    }

    fn heartbeat(&self, report: &Report, disk: Option<FullDisk>, number: u64) -> Heartbeat {
        let now = self.beginning.elapsed();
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
            capacity: self.capacity,
            drivers: self.drivers.clone(),
            plan_schema: icefield_plan::NEWEST_PLAN_SCHEMA,
            generation: report.generation,
            replicas: report.replicas.iter().map(since).collect(),
            endpoints: report.endpoints.clone(),
            message: report.message.clone(),
            drift: report.drift.clone(),
            system: report.system.clone(),
            foreign_ports: report.foreign_ports.clone(),
            killed: report.killed.clone(),
            ended_logs: report.ended_logs.clone(),
            copies: report.copies.clone(),
            log_sinks: report.log_sinks.clone(),
            disk,
            boot: self.boot.clone(),
            leaving: false,
            returning: false,
        }
    }
}
