//! Simulated agents. They speak to the servers and decide as real agents do, but their processes are only values.

use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Alive, Capacity, Heartbeat};
use icefield_client::Client;
use icefield_node_model::{Durations, Node};
use icefield_plan::GenerationNumber;
use icefield_spec::{Bytes, Cpu, Millis, Name, Timestamp};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The time from the start of a simulated replica until it is healthy.
pub(super) const WARM_UP: Millis = Millis::new(200);
/// The time between two passes of an agent, and before it repeats a failed request.
const TICK: Duration = Duration::from_millis(25);
const STARTED: Timestamp = Timestamp::from_millis(1);

/// Starts an agent for each of `names`. They run until the result is dropped.
pub(super) fn start(client: &Client, names: impl IntoIterator<Item = Name>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for name in names {
        let node = Node::new(Durations { warm_up: WARM_UP.get(), job: 0 });
        let agent =
            Arc::new(RolloutAgent { name, client: client.clone(), node: Mutex::new((GenerationNumber::NONE, node)) });
        tasks.spawn(Arc::clone(&agent).follow());
        tasks.spawn(agent.report());
    }
    tasks
}

struct RolloutAgent {
    name: Name,
    client: Client,
    node: Mutex<(GenerationNumber, Node)>,
}

impl RolloutAgent {
    /// Applies each new node config.
    async fn follow(self: Arc<Self>) {
        loop {
            let applied = self.node.lock().0;
            match self.client.node_config(&self.name, Some(applied), Duration::from_secs(30)).await {
                Ok(Some(generation)) => {
                    let (applied, node) = &mut *self.node.lock();
                    *applied = generation.number;
                    node.set_config(generation.config);
                }
                _ => sleep(TICK).await,
            }
        }
    }

    /// Reports the state of its replicas regularly, and at once when it changes.
    async fn report(self: Arc<Self>) {
        let began = Instant::now();
        let (mut due, mut number, mut reported) = (began, 0, None);
        loop {
            sleep(TICK).await;
            let sent = Instant::now();
            let heartbeat = self.pass((sent - began).into());
            let states =
                heartbeat.replicas.iter().map(|report| (report.replica.clone(), report.revision, report.state));
            let content = Some((heartbeat.generation, states.collect::<Vec<_>>()));
            let reply = if content != reported {
                number += 1;
                self.client.heartbeat(&self.name, &Heartbeat { number, ..heartbeat }).await
            } else if sent >= due {
                self.client.alive(&self.name, &Alive::new(STARTED, number)).await
            } else {
                continue;
            };
            due = reply.as_ref().map_or(sent, |reply| sent + reply.interval.duration());
            reported = content.filter(|_| reply.is_ok_and(|reply| !reply.unknown));
        }
    }

    /// Brings the replicas to their state at `now`, and returns the report about them.
    fn pass(&self, now: Millis) -> Heartbeat {
        let (generation, node) = &mut *self.node.lock();
        node.reconcile(|_, _, _| None, now.get());
        let capacity = Capacity { cpu: Cpu::from_millis(8_000), memory: Bytes::new(16 << 30), ports: None };
        Heartbeat {
            api: "http://127.0.0.1:1".parse().ok(),
            drivers: vec!["exec".parse().expect("a name")],
            generation: *generation,
            replicas: node.reports(now.get()),
            ..Heartbeat::new(STARTED, "127.0.0.1".parse().expect("an address"), capacity)
        }
    }
}
