use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use icefield_api::{
    Alive, Capacity, Heartbeat, HeartbeatReply, NodeSample, ReplicaReport, ReplicaState, RoundTrips, SampleOrder,
};
use icefield_placement::ReplicaId;
use icefield_plan::{Generation, GenerationNumber};
use icefield_spec::{Bytes, Cpu, Millis, Name, Revision, Timestamp};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::fleet::SimulatedFleet;
use crate::connection::Connection;
use crate::random::Random;

/// A simulated agent. It sends heartbeats as often as the servers ask for, waits for its next generation on a second
/// connection, and reports each replica as healthy as soon as it knows of it. It starts no process.
pub(super) struct Agent {
    node: Name,
    fleet: Arc<SimulatedFleet>,
    report: Mutex<Report>,
    /// The number of the present report. It rises with each change.
    changed: watch::Sender<u64>,
}

/// The content of an agent's heartbeats.
#[derive(Debug, Default)]
struct Report {
    generation: GenerationNumber,
    /// The replicas, with the time since which each has been healthy.
    replicas: BTreeMap<ReplicaId, (Instant, Revision)>,
}

impl Agent {
    /// The least time between two heartbeats. `RETRY` is the pause after a failure.
    const APART: Duration = Duration::from_millis(20);
    const RETRY: Duration = Duration::from_millis(300);
    /// The longest time that a request for the next generation waits, in milliseconds.
    const WAIT: u64 = 30_000;
    /// The value that the agent reports as the start of its process. Any constant works.
    const STARTED: Timestamp = Timestamp::from_millis(1);

    pub(super) fn new(node: Name, fleet: Arc<SimulatedFleet>) -> Arc<Self> {
        let report = Mutex::default();
        let changed = watch::Sender::new(1);
        Arc::new(Self { node, fleet, report, changed })
    }

    /// Runs until it is aborted.
    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(self.heartbeats(), self.follow());
    }

    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn heartbeats(&self) {
        let mut changed = self.changed.subscribe();
        let mut server = 0;
        loop {
            if let Err(error) = self.beat(&mut changed, server).await {
                self.fleet.failed(&format!("heartbeat of {}: {error}", self.node));
            }
            server += 1;
            sleep(Self::RETRY).await;
        }
    }

    /// Sends heartbeats over one connection until one fails.
    async fn beat(&self, changed: &mut watch::Receiver<u64>, server: usize) -> io::Result<()> {
        let mut connection = Connection::open(self.fleet.server(server)).await?;
        let alive_path = format!("/v1/nodes/{}/alive", self.node);
        let full_path = format!("/v1/nodes/{}/heartbeat", self.node);
        let (mut known, mut sample_due) = (None, Instant::now());
        loop {
            let number = *changed.borrow_and_update();
            let (path, body) = if known == Some(number) {
                (&alive_path, serde_json::to_vec(&Alive { started: Self::STARTED, number })?)
            } else {
                (&full_path, serde_json::to_vec(&self.heartbeat(number))?)
            };
            let sent = Instant::now();
            let answer = connection.ask("POST", path, "", &body).await?;
            if answer.status != 200 {
                return Err(io::Error::other(String::from_utf8_lossy(answer.body).into_owned()));
            }
            let reply: HeartbeatReply = serde_json::from_slice(answer.body)?;
            let first = known.is_none();
            known = (!reply.unknown).then_some(number);
            self.fleet.answered(sent.elapsed(), first);
            if known.is_none() {
                sleep(Self::APART).await;
                continue;
            }
            if self.fleet.is_sampling() && sample_due <= sent {
                sample_due = Instant::now() + self.sample(&mut connection).await?;
            }
            tokio::select! {
                _ = changed.changed() => {
                    changed.mark_changed();
                    sleep_until(sent + Self::APART).await;
                }
                () = sleep_until(sent + reply.every.duration()) => {}
            }
        }
    }

    /// Sends random measurements. Returns the time until the next ones are due.
    async fn sample(&self, connection: &mut Connection) -> io::Result<Duration> {
        let mut random = Random::new(self.fleet.samples() as u64);
        let mut share = || random.below(1_000) as f32 / 1e3;
        let replicas: Vec<ReplicaId> = self.report().replicas.keys().cloned().collect();
        let load = share();
        let sample = NodeSample {
            replicas: replicas
                .into_iter()
                .map(|replica| (replica, Some(load * share() * 2.0), (share() * 1e8) as u64))
                .collect(),
            disk: Some(share() / 2.0),
            path: Some(RoundTrips { time: share() / 1e3, jitter: share() / 1e4 }),
            ..NodeSample::default()
        };
        let path = format!("/v1/nodes/{}/sample", self.node);
        let answer = connection.ask("POST", &path, "", &serde_json::to_vec(&sample)?).await?;
        if answer.status != 200 {
            return Err(io::Error::other(String::from_utf8_lossy(answer.body).into_owned()));
        }
        self.fleet.sampled();
        Ok(serde_json::from_slice::<SampleOrder>(answer.body)?.next.duration())
    }

    fn heartbeat(&self, number: u64) -> Heartbeat {
        let report = self.report();
        let replicas = report.replicas.iter().map(|(replica, (since, revision))| ReplicaReport {
            replica: replica.clone(),
            revision: *revision,
            restart: 0,
            state: ReplicaState::Healthy,
            pid: Some(1),
            since: Millis::new(since.elapsed().as_millis() as u64),
            restarts: 0,
            message: None,
            memory_kills: 0,
            exit: None,
        });
        let capacity = Capacity { cpu: Cpu::from_millis(16_000), memory: Bytes::new(64 << 30), ports: None };
        Heartbeat {
            number,
            api: "http://127.0.0.1:1".parse().ok(),
            drivers: vec!["exec".parse().expect("a name")],
            generation: report.generation,
            replicas: replicas.collect(),
            ..Heartbeat::new(Self::STARTED, "127.0.0.1".parse().expect("an address"), capacity)
        }
    }

    async fn follow(&self) {
        let mut server = 0;
        loop {
            if let Err(error) = self.wait(server).await {
                self.fleet.failed(&format!("plan of {}: {error}", self.node));
            }
            server += 1;
            sleep(Self::RETRY).await;
        }
    }

    /// Takes up one generation after the other over one connection, until a request fails.
    async fn wait(&self, server: usize) -> io::Result<()> {
        let mut connection = Connection::open(self.fleet.server(server)).await?;
        loop {
            let own = self.report().generation;
            let path = format!("/v1/nodes/{}/plan?after={own}&wait={}", self.node, Self::WAIT);
            let answer = connection.ask("GET", &path, "", b"").await?;
            match answer.status {
                200 => {
                    let generation: Generation = serde_json::from_slice(answer.body)?;
                    if generation.number != own {
                        self.take(generation);
                    }
                }
                // The node has no generation yet.
                404 => sleep(Self::RETRY).await,
                _ => return Err(io::Error::other(String::from_utf8_lossy(answer.body).into_owned())),
            }
        }
    }

    fn take(&self, generation: Generation) {
        let now = Instant::now();
        let (before, after) = {
            let mut report = self.report();
            let mut old = std::mem::take(&mut report.replicas);
            let before = old.len();
            report.generation = generation.number;
            report.replicas = generation
                .plan
                .replicas
                .iter()
                .map(|(replica, planned)| {
                    let same = old.remove(replica).filter(|(_, revision)| *revision == planned.revision);
                    (replica.clone(), same.unwrap_or((now, planned.revision)))
                })
                .collect();
            (before, report.replicas.len())
        };
        self.fleet.placed(before, after);
        self.changed.send_modify(|number| *number += 1);
    }
}
