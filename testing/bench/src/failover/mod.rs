//! Failover of nodes in separate network namespaces, under link failures and agent stalls.

mod fleet;
mod program;

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use icefield_api::{Events, NodeState, ReplicaState, Status};
use serde::Serialize;

use self::fleet::Fleet;
pub(crate) use self::program::serve;
use crate::dev_cluster::binary;
use crate::random::Random;
use crate::statistics::Times;
use crate::{Common, Failure};

const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// The numbers of faults.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct FailoverArguments {
    /// Number of cables that are pulled until their node is lost, and of those that are pulled for 0.8 s
    #[arg(long, default_value_t = 20)]
    cuts: usize,
    /// Number of times that an agent is stopped for up to a second
    #[arg(long, default_value_t = 100)]
    stalls: usize,
}

/// Benchmarks of failover.
#[derive(Debug, Serialize)]
pub(crate) struct Failover {
    #[serde(flatten)]
    times: Times,
    /// The number of short link failures after which replicas were readopted, and of those after which one was restarted.
    readopted: usize,
    disturbed_by_short_cuts: usize,
    /// The evacuations and losses of nodes during the stalls, and the replicas that then ran in another process.
    false_alarms: usize,
    disturbed_by_stalls: usize,
}

/// A replica's index, node and process.
type Place = (u32, String, Option<u32>);

pub(crate) fn measure(
    common: &Common,
    FailoverArguments { cuts, stalls }: FailoverArguments,
) -> Result<Failover, Failure> {
    let fleet = start(common)?;
    let before = settled(&fleet)?;
    let mut random = Random::new(1);
    for _ in 0..stalls {
        let node = NODES[random.below(NODES.len())];
        fleet.stall(node, Duration::from_millis(100 + random.below(900) as u64))?;
        sleep(Duration::from_millis(600));
    }
    let disturbed_by_stalls = before.difference(&settled(&fleet)?).count();
    let false_alarms = events(&fleet, "unreachable")? + events(&fleet, "lost")?;
    let mut times = Vec::new();
    let mut disturbed_by_short_cuts = 0;
    for run in 0..2 * cuts {
        let before = settled(&fleet)?;
        let node = before.iter().nth(run % before.len()).map(|(_, node, _)| node.clone()).ok_or("no replica runs")?;
        if run < cuts {
            fleet.set_plugged(&node, false)?;
            sleep(Duration::from_millis(800));
            fleet.set_plugged(&node, true)?;
            sleep(Duration::from_secs(2));
            disturbed_by_short_cuts += usize::from(settled(&fleet)? != before);
        } else {
            times.push(fail_over(&fleet, &node)?);
        }
    }
    let measures = "a node's cable is pulled, until its replicas are healthy on other nodes";
    Ok(Failover {
        times: Times::new("failover", measures, Duration::from_secs(1), times),
        readopted: events(&fleet, "reachable again")?,
        disturbed_by_short_cuts,
        false_alarms,
        disturbed_by_stalls,
    })
}

fn start(common: &Common) -> Result<Fleet, Failure> {
    let fleet = Fleet::start(&binary(common)?, &NODES)?;
    let program = fleet.path("shop");
    let file = fleet.path("icefield.star");
    std::fs::copy(std::env::current_exe()?, &program)?;
    let nodes: String = NODES.map(|node| format!("node(\"{node}\", cpu = 2, memory = \"1GiB\")\n")).concat();
    let service = format!(
        r#"service("web", run = exec(["{}", "failover-program"]), replicas = 3,
    cpu = "50m", memory = "32MiB", ports = {{"http": dynamic()}}, health = http("/", port = "http"), spread = [spread("node")])"#,
        program.display()
    );
    std::fs::write(&file, format!("cluster(\"failover\")\n{nodes}{service}\n"))?;
    fleet.ok(&["apply", &file.display().to_string(), "--yes"])?;
    Ok(fleet)
}

/// Pulls the cable of `node` until it is lost. Returns the time until its replicas were healthy elsewhere.
fn fail_over(fleet: &Fleet, node: &str) -> Result<Duration, Failure> {
    // A watcher reports only a node that has answered it before.
    sleep(Duration::from_secs(1));
    let began = Instant::now();
    fleet.set_plugged(node, false)?;
    let is_elsewhere = |status: Status| {
        let replicas = status.services.iter().flat_map(|service| &service.replicas);
        let healthy = replicas.filter(|replica| replica.state == ReplicaState::Healthy);
        healthy.filter(|replica| replica.node.as_ref().is_some_and(|own| own != node)).count() == 3
    };
    // Each poll starts a process that competes for the CPUs, so delay the first until it can succeed.
    sleep(Duration::from_millis(500));
    while !is_elsewhere(fleet.read(&["status", "--json"])?) {
        if began.elapsed() > Duration::from_secs(30) {
            return Err(format!("the replicas of {node} do not start elsewhere").into());
        }
    }
    let took = began.elapsed();
    fleet.until("the node to be lost", |fleet| {
        let status: Status = fleet.read(&["status", "--json"]).map_err(|error| error.to_string())?;
        let is_lost = status.nodes.iter().any(|known| known.name == *node && known.state == NodeState::Lost);
        is_lost.then_some(()).ok_or_else(|| format!("{:?}", status.nodes))
    })?;
    fleet.set_plugged(node, true)?;
    Ok(took)
}

/// Waits until all nodes are ready and all replicas healthy, and returns their placement.
fn settled(fleet: &Fleet) -> Result<BTreeSet<Place>, Failure> {
    fleet.until("the cluster to settle", |fleet| {
        let status: Status = fleet.read(&["status", "--json"]).map_err(|error| error.to_string())?;
        let replicas: Vec<_> = status.services.iter().flat_map(|service| &service.replicas).collect();
        let is_settled = status.nodes.iter().all(|node| node.state == NodeState::Ready)
            && replicas.len() == 3
            && replicas.iter().all(|replica| replica.state == ReplicaState::Healthy);
        let places = replicas
            .iter()
            .filter_map(|replica| Some((replica.index.get(), replica.node.as_ref()?.to_string(), replica.pid)));
        is_settled.then(|| places.collect()).ok_or_else(|| format!("{status:?}"))
    })
}

/// Counts the events whose message begins with `start`.
fn events(fleet: &Fleet, start: &str) -> Result<usize, Failure> {
    let events: Events = fleet.read(&["events", "--json"])?;
    Ok(events.events.iter().filter(|event| event.message.starts_with(start)).count())
}
