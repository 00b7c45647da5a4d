//! The faults of a run and their times, which follow from the seed.

use std::sync::Arc;
use std::time::Duration;

use icefield_raft::Start;
use tokio::time::{sleep, sleep_until};

use crate::network::{NetworkConditions, Site};
use crate::rng::Rng;
use crate::world::World;

/// A fault that lasts for a while.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A server crashes. After its restart, its clock is off by this many milliseconds.
    Crash(usize, i64),
    /// All servers crash at the same time.
    Blackout,
    /// These sites are cut off from all others.
    Partition(Vec<Site>),
    /// Messages from the first site to the second are lost.
    OneWay(Site, Site),
    /// A site is paused.
    Stall(Site),
    /// A server's disk is nearly full.
    FullDisk(usize),
    /// The machine of an agent loses power.
    PowerCut(usize),
    /// An agent exits for an upgrade, and a new one takes over.
    Upgrade(usize),
    /// A replica's process crashes.
    ProcessCrash(usize),
    /// The current step of a system's activation on a machine fails.
    Breakdown(usize),
    /// Messages are lost, delayed and duplicated.
    Storm(NetworkConditions),
}

impl Fault {
    /// Returns a random fault, and its length in milliseconds.
    fn draw(rng: &mut Rng, world: &World) -> (Self, u64) {
        // The index of a server is resolved when the fault begins, because servers come and go.
        let servers = world.members().len();
        let agents = world.agents.len();
        let sites = world.sites;
        match rng.below(24) {
            0..5 => {
                let minutes = 5 * 60_000;
                let jump = rng.within(0..2 * minutes) as i64 - minutes as i64;
                (Self::Crash(rng.below(servers), jump), rng.within(50..3_000))
            }
            5 => (Self::Blackout, rng.within(50..2_000)),
            6..10 => {
                let side = (0..sites).filter(|_| rng.chance(400)).collect();
                (Self::Partition(side), rng.within(200..6_000))
            }
            10..12 => (Self::OneWay(rng.below(sites), rng.below(servers)), rng.within(200..4_000)),
            12..14 => (Self::Stall(rng.below(sites)), rng.within(100..2_500)),
            14 => (Self::FullDisk(rng.below(servers)), rng.within(300..2_000)),
            15..17 => (Self::PowerCut(rng.below(agents)), rng.within(500..4_000)),
            17 => (Self::ProcessCrash(rng.below(agents)), 1),
            18..20 => (Self::Breakdown(rng.below(agents)), 1),
            20..22 => (Self::Upgrade(rng.below(agents)), rng.within(100..9_000)),
            _ => {
                let conditions = NetworkConditions {
                    loss: rng.within(0..200),
                    duplicates: rng.within(0..300),
                    late: rng.within(0..500),
                    delay: rng.within(5..300),
                };
                (Self::Storm(conditions), rng.within(500..4_000))
            }
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Crash(..) => "server crash",
            Self::Blackout => "blackout",
            Self::Partition(_) => "partition",
            Self::OneWay(..) => "one-way partition",
            Self::Stall(_) => "stall",
            Self::FullDisk(_) => "full disk",
            Self::PowerCut(_) => "node power cut",
            Self::Upgrade(_) => "agent upgrade",
            Self::ProcessCrash(_) => "process crash",
            Self::Breakdown(_) => "system breakdown",
            Self::Storm(_) => "storm",
        }
    }
}

/// Causes random faults for the length of `time`. All of them are over when this returns.
pub(crate) async fn run(world: Arc<World>, mut rng: Rng, time: Duration) {
    let end = tokio::time::Instant::now() + time;
    let count = rng.within(3..12);
    let mut going = tokio::task::JoinSet::new();
    for _ in 0..count {
        let (fault, lasts) = Fault::draw(&mut rng, &world);
        let begins = Duration::from_millis(rng.within(0..time.as_millis() as u64));
        let lasts = Duration::from_millis(lasts);
        let world = Arc::clone(&world);
        let seed = rng.seed();
        going.spawn(async move {
            sleep(begins).await;
            make(&world, fault, lasts, Rng::new(seed, "fault")).await;
        });
    }
    while going.join_next().await.is_some() {}
    sleep_until(end).await;
    world.hub.trace.note("all faults are over");
}

async fn make(world: &Arc<World>, fault: Fault, lasts: Duration, mut rng: Rng) {
    let hub = &world.hub;
    let kind = fault.kind();
    let description = format!("{fault:?} for {lasts:?}");
    match fault {
        Fault::Crash(server, jump) => {
            let server = world.member(server);
            if let Some(disk) = world.crash(server, &mut rng) {
                hub.fault(kind, description);
                sleep(lasts).await;
                world.start(server, disk, jump, Start::Resume, Vec::new()).await;
            }
        }
        Fault::Blackout => {
            let running = hub.running().into_iter().map(|server| server.number);
            let crashed: Vec<_> = running.filter_map(|server| Some((server, world.crash(server, &mut rng)?))).collect();
            hub.fault(kind, description);
            sleep(lasts).await;
            for (server, disk) in crashed {
                world.start(server, disk, 0, Start::Resume, Vec::new()).await;
            }
        }
        Fault::Partition(side) => {
            hub.fault(kind, description);
            let links = links(&side, world.sites);
            links.iter().for_each(|(from, to)| hub.network.cut(*from, *to));
            let is_apart = |server: Site, agent: Site| side.contains(&server) != side.contains(&agent);
            report_unreachable(world, lasts, is_apart).await;
            links.iter().for_each(|(from, to)| hub.network.heal(*from, *to));
        }
        Fault::OneWay(from, to) => {
            hub.fault(kind, description);
            let to = world.member(to);
            hub.network.cut(from, to);
            sleep(lasts).await;
            hub.network.heal(from, to);
        }
        Fault::Stall(site) => {
            hub.fault(kind, description);
            hub.network.stall(site, lasts);
            sleep(lasts).await;
        }
        Fault::FullDisk(server) => {
            if let Some(server) = hub.server(world.member(server)) {
                hub.fault(kind, description);
                server.disk.set_full(true);
                sleep(lasts).await;
                server.disk.set_full(false);
            }
        }
        Fault::PowerCut(agent) => {
            hub.fault(kind, description);
            world.agents[agent].set_off(true, hub.trace.elapsed());
            report_unreachable(world, lasts, |_, site| site == world.agents[agent].site).await;
            world.agents[agent].set_off(false, hub.trace.elapsed());
        }
        Fault::Upgrade(agent) => {
            hub.fault(kind, description);
            world.agents[agent].set_ending(true, hub.trace.elapsed());
            sleep(lasts).await;
            world.agents[agent].set_ending(false, hub.trace.elapsed());
        }
        Fault::ProcessCrash(agent) => {
            hub.fault(kind, description);
            world.agents[agent].crash_one(&mut rng, hub.trace.elapsed());
        }
        Fault::Breakdown(agent) => {
            hub.fault(kind, description);
            world.agents[agent].break_down(hub.trace.elapsed());
        }
        Fault::Storm(conditions) => {
            hub.fault(kind, description);
            hub.network.set_conditions(conditions);
            sleep(lasts).await;
            hub.network.set_conditions(NetworkConditions::NORMAL);
        }
    }
}

/// Waits for the time that a fault `lasts`. If that is long enough for a watcher and its witnesses, the leader learns that the agents
/// which are apart from it are unreachable.
async fn report_unreachable(world: &World, lasts: Duration, is_apart: impl Fn(Site, Site) -> bool) {
    /// The time until handshakes have failed.
    const FOUND: Duration = Duration::from_millis(400);
    let end = tokio::time::Instant::now() + lasts;
    if lasts > FOUND {
        sleep(FOUND).await;
        for server in world.hub.running() {
            for agent in world.agents.iter().filter(|agent| is_apart(server.number, agent.site)) {
                if server.leading.observe(|seen, now| seen.set_unreachable(&agent.node, now, now)).await.is_ok() {
                    world.hub.fault("unreachable node", agent.node.to_string());
                }
            }
        }
    }
    sleep_until(end).await;
}

/// Returns the links between the sites in `side` and all others, in both directions.
fn links(side: &[Site], sites: usize) -> Vec<(Site, Site)> {
    let others = (0..sites).filter(|site| !side.contains(site));
    others.flat_map(|other| side.iter().flat_map(move |one| [(*one, other), (other, *one)])).collect()
}
