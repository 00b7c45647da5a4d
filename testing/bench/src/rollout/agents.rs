use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Alive, Capacity, Heartbeat, ReplicaReport, ReplicaState};
use icefield_client::Client;
use icefield_placement::ReplicaId;
use icefield_plan::{GenerationNumber, NodeConfig};
use icefield_spec::{Bytes, Cpu, Millis, Name, Revision, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// The time from the start of a simulated replica until it is healthy.
pub(super) const WARM_UP: Duration = Duration::from_millis(200);

/// Simulated agents. They speak to the servers as real agents do, but run no processes: their replicas start and stop
/// on a fixed schedule.
pub(super) struct Agents {
    _tasks: JoinSet<()>,
}

/// One simulated agent.
struct RolloutAgent {
    node: Name,
    client: Client,
    machine: Mutex<SimulatedNode>,
    news: Notify,
}

#[derive(Default)]
struct SimulatedNode {
    generation: GenerationNumber,
    plan: Option<NodeConfig>,
    processes: BTreeMap<ReplicaId, SimulatedProcess>,
}

struct SimulatedProcess {
    revision: Revision,
    state: ReplicaState,
    since: Instant,
    /// The time at which it exits, if it was removed from the node config.
    leaves: Option<Instant>,
}

impl Agents {
    /// Starts an agent for each of `nodes`.
    pub(super) fn start(client: &Client, nodes: impl IntoIterator<Item = Name>) -> Self {
        let mut tasks = JoinSet::new();
        for node in nodes {
            let agent =
                Arc::new(RolloutAgent { node, client: client.clone(), machine: Mutex::default(), news: Notify::new() });
            tasks.spawn(Arc::clone(&agent).follow());
            tasks.spawn(agent.report());
        }
        Self { _tasks: tasks }
    }
}

impl RolloutAgent {
    /// The backoff after a request that failed or returned no node config.
    const PAUSE: Duration = Duration::from_millis(50);

    /// Applies each new node config.
    async fn follow(self: Arc<Self>) {
        loop {
            let own = self.machine().generation;
            let generation = self.client.node_config(&self.node, Some(own), Duration::from_secs(30)).await;
            let Ok(Some(generation)) = generation else {
                sleep(Self::PAUSE).await;
                continue;
            };
            let mut machine = self.machine();
            machine.generation = generation.number;
            machine.plan = Some(generation.config);
            drop(machine);
            self.news.notify_one();
        }
    }

    /// Reports the state of its replicas regularly, and at once when it changes.
    async fn report(self: Arc<Self>) {
        let mut every = Duration::from_millis(250);
        let mut number = 0;
        let mut reported = None;
        loop {
            let sent = Instant::now();
            let (content, next) = self.machine().pass(sent);
            let reply = if reported.as_ref() == Some(&content) {
                self.client.alive(&self.node, &Alive::new(Timestamp::from_millis(1), number)).await
            } else {
                number += 1;
                self.client.heartbeat(&self.node, &self.heartbeat(number)).await
            };
            match reply {
                Ok(reply) => {
                    reported = (!reply.unknown).then_some(content);
                    every = reply.interval.duration();
                }
                Err(_) => reported = None,
            }
            let until = next.map_or(sent + every, |next| next.min(sent + every));
            // A replica's state changes with a new node config, or as time passes.
            let _ = timeout_at(until, self.news.notified()).await;
        }
    }

    fn heartbeat(&self, number: u64) -> Heartbeat {
        let machine = self.machine();
        let capacity = Capacity { cpu: Cpu::from_millis(8_000), memory: Bytes::new(16 << 30), ports: None };
        Heartbeat {
            number,
            api: "http://127.0.0.1:1".parse().ok(),
            drivers: vec!["exec".parse().expect("a name")],
            generation: machine.generation,
            replicas: machine.processes.iter().map(|(replica, process)| process.report(replica)).collect(),
            ..Heartbeat::new(Timestamp::from_millis(1), "127.0.0.1".parse().expect("an address"), capacity)
        }
    }

    fn machine(&self) -> MutexGuard<'_, SimulatedNode> {
        self.machine.lock()
    }
}

/// The part of a report that does not change by itself as time passes: the generation and the replicas' states.
type ReportContent = (GenerationNumber, Vec<(ReplicaId, Revision, ReplicaState)>);

impl SimulatedNode {
    /// Brings the replicas to their state at `now`. Returns the content of the next report, and the time of the next
    /// change.
    fn pass(&mut self, now: Instant) -> (ReportContent, Option<Instant>) {
        let Self { plan, processes, .. } = self;
        let Some(plan) = plan else { return ((GenerationNumber::NONE, Vec::new()), None) };
        processes.retain(|replica, process| {
            let stays = plan.replicas.get(replica).is_some_and(|planned| planned.revision == process.revision);
            process.leaves = match (stays, process.state) {
                (true, _) => None,
                (false, ReplicaState::Healthy) => Some(process.leaves.unwrap_or(now + super::DRAIN)),
                (false, _) => Some(now),
            };
            process.leaves.is_none_or(|leaves| leaves > now)
        });
        for (replica, planned) in &plan.replicas {
            let starts = || SimulatedProcess {
                revision: planned.revision,
                state: ReplicaState::Starting,
                since: now,
                leaves: None,
            };
            let process = processes.entry(replica.clone()).or_insert_with(starts);
            if process.state == ReplicaState::Starting && process.since + WARM_UP <= now {
                process.state = ReplicaState::Healthy;
                process.since += WARM_UP;
            }
        }
        let next = processes.values().filter_map(|process| match process.state {
            ReplicaState::Starting => Some(process.since + WARM_UP),
            _ => process.leaves,
        });
        let next = next.min();
        let content = processes.iter().map(|(replica, process)| (replica.clone(), process.revision, process.shown()));
        ((self.generation, content.collect()), next)
    }
}

impl SimulatedProcess {
    fn shown(&self) -> ReplicaState {
        if self.leaves.is_some() { ReplicaState::Stopping } else { self.state }
    }

    fn report(&self, replica: &ReplicaId) -> ReplicaReport {
        let since = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        ReplicaReport {
            replica: replica.clone(),
            revision: self.revision,
            restart: 0,
            state: self.shown(),
            pid: Some(1),
            since: Millis::new(since),
            restarts: 0,
            message: None,
            oom_kills: 0,
            crash_loop: false,
            active: None,
            oversized_volume: None,
            needs_reload: false,
            secret_versions: None,
            unit_failures: None,
            load_error: None,
            exit: None,
        }
    }
}
