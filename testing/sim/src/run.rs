use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_raft::{InitialMembers, Member, Start, seed_elections};
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::declare::SpecVariant;
use crate::faults;
use crate::history::History;
use crate::invariants::{acknowledged, convergence};
use crate::observer::Observer;
use crate::operator::Operator;
use crate::outcome::Outcome;
use crate::rng::Rng;
use crate::server::server_name;
use crate::world::World;

/// The time between two checks of the invariants.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The time in which the cluster must converge after the last fault.
const BOUND: Duration = Duration::from_secs(60);

/// The properties of a run besides its seed. Each can be set to false to show that the invariants detect the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setup {
    /// True if disks really sync the data that they report as synced.
    pub honest_disks: bool,
    /// True if a server confirms its leadership before it serves a read.
    pub confirmed_reads: bool,
    /// True if servers wait for the singleton leases that they have granted to expire.
    pub kept_promises: bool,
    /// True if agents report the real progress of their node's system. Otherwise they report success as soon as they
    /// begin.
    pub honest_agents: bool,
    /// True if agents learn of servers that have joined or moved.
    pub learning_agents: bool,
    /// True if servers without a leader ask others for the list of servers.
    pub learning_servers: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            honest_disks: true,
            confirmed_reads: true,
            kept_promises: true,
            honest_agents: true,
            learning_agents: true,
            learning_servers: true,
        }
    }
}

/// Runs the simulation with `seed`, on this thread alone.
///
/// # Panics
/// If the async runtime cannot be created.
pub fn run(seed: u64, setup: Setup) -> Outcome {
    seed_elections(seed);
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("the runtime starts");
    let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(simulate(seed, setup))));
    outcome.unwrap_or_else(|_| Outcome::panicked(seed))
}

async fn simulate(seed: u64, setup: Setup) -> Outcome {
    let mut rng = Rng::new(seed, "run");
    let servers = if rng.chance(300) { 5 } else { 3 };
    let agents = rng.within(3..6) as usize;
    let clients = 2;
    // There is one more client for the first and the last changes, and a site for the operator.
    let world = Arc::new(World::new(seed, setup, [servers, agents, clients + 2]));
    let hub = Arc::clone(&world.hub);
    let founders = (0..servers).map(|server| Member::new(server_name(server), hub.address(server)));
    let form = Start::Form(InitialMembers::new(founders.collect()));
    for server in 0..servers {
        let off = rng.within(0..10_000) as i64;
        world.start(server, world.disk(), off, form.clone(), Vec::new()).await;
    }
    for (number, agent) in world.agents.iter().enumerate() {
        let rng = Rng::new(seed, &format!("agent {number}"));
        tokio::spawn(Arc::clone(agent).run(Arc::clone(&hub), rng));
    }
    let history = Arc::new(History::default());
    let variant = Arc::new(Mutex::new((SpecVariant::first(), 0)));
    let client = |number: usize| Client {
        hub: Arc::clone(&hub),
        site: world.sites - 1 - number,
        nodes: agents,
        reads: if number == 0 { 970 } else { 200 },
        history: Arc::clone(&history),
        variant: Arc::clone(&variant),
        rng: Rng::new(seed, &format!("client {number}")),
        current: hub.address(number % servers),
    };
    let mut watch = Watch { world: &world, history: &history, observer: Observer::default() };
    watch.until_done(vec![tokio::spawn(client(clients).settle())], Some(BOUND)).await;
    let time = Duration::from_millis(rng.within(3_000..9_000));
    let over = Arc::new(AtomicBool::new(false));
    let failing = Arc::clone(&world);
    let ends = Arc::clone(&over);
    let faults = Rng::new(seed, "faults");
    let operator =
        Operator { world: Arc::clone(&world), site: world.sites - 2 - clients, rng: Rng::new(seed, "operator") };
    let mut tasks = vec![tokio::spawn(async move {
        tokio::join!(faults::run(failing, faults, time), operator.run());
        ends.store(true, Ordering::Relaxed);
    })];
    tasks.extend((0..clients).map(|number| tokio::spawn(client(number).run(Arc::clone(&over)))));
    watch.until_done(tasks, None).await;
    let healed = Instant::now();
    watch.until_done(vec![tokio::spawn(client(clients).settle())], Some(BOUND)).await;
    watch.until_converged(healed + BOUND).await;
    let newest = watch.observer.newest().cloned().unwrap_or_default();
    hub.check(acknowledged::NAME, history.check_last(&newest));

    let (acknowledged, reads) = history.counts();
    let [messages, ..] = hub.network.counts();
    Outcome {
        seed,
        trace: hub.trace.hash(),
        failure: hub.failure(),
        last: hub.trace.last(),
        virtual_ms: hub.trace.elapsed(),
        commits: newest.version.get(),
        messages,
        acknowledged: acknowledged as u64,
        reads: reads as u64,
        faults: hub.faults(),
    }
}

/// Lets time pass and checks the invariants meanwhile, until one is broken.
struct Watch<'w> {
    world: &'w World,
    history: &'w History,
    observer: Observer,
}

impl Watch<'_> {
    /// Continues until all `tasks` are done. It is a failure if this takes longer than `bound`.
    async fn until_done(&mut self, tasks: Vec<JoinHandle<()>>, bound: Option<Duration>) {
        let until = bound.map(|bound| Instant::now() + bound);
        while !tasks.iter().all(JoinHandle::is_finished) && self.step().await {
            if until.is_some_and(|until| until <= Instant::now()) {
                self.world.hub.fail(convergence::NAME, "the servers commit nothing");
            }
        }
        for task in tasks {
            if task.is_finished() && task.await.is_err() {
                self.world.hub.fail("the simulation runs", "a task panicked");
            }
        }
    }

    /// Continues until the cluster has converged. It is a failure if this has not happened by `until`.
    async fn until_converged(&mut self, until: Instant) {
        while self.step().await {
            match self.observer.converged(self.world).await {
                Ok(()) => return,
                Err((invariant, reason)) if until <= Instant::now() => self.world.hub.fail(invariant, reason),
                Err(_) => {}
            }
        }
    }

    /// Lets a moment pass. Returns true if all invariants still hold.
    async fn step(&mut self) -> bool {
        sleep(CHECK_INTERVAL).await;
        self.observer.observe(self.world, self.history).await;
        self.world.hub.failure().is_none()
    }
}
