//! The resource usage of an idle fleet, compared with another build.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use serde_json::Value;

use super::usage::{Usage, UsageRate};
use crate::dev_cluster::{DevCluster, binary};
use crate::machine::Machine;
use crate::statistics::median;
use crate::{Common, Failure};

/// Each probing node has two replicas. The others are too small for any.
const FLEET: &str = r#"
cluster("rest")
for n in range(PROBING):
    node("probing-%d" % n, cpu = 1, memory = "1GiB")
for n in range(IDLE):
    node("idle-%d" % n, cpu = "1m", memory = "1MiB")
service("web",
    run = exec(["python3", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"]),
    replicas = 2 * PROBING, cpu = "500m", memory = "64MiB",
    ports = {"http": dynamic()}, health = http("/", port = "http", interval = "1s"))
"#;

/// The time allowed for the fleet to settle.
const SETTLE_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub(crate) struct IdleFleetArguments {
    /// The icefield binary to compare with
    #[arg(long, value_name = "PATH")]
    before: PathBuf,
    /// Number of nodes; a tenth of them has two replicas each
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(10..=64))]
    nodes: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Length of each measurement, in seconds; some work is done once a minute
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct IdleFleetReport {
    before: Vec<FleetCost>,
    now: Vec<FleetCost>,
    /// The median ratio of `now` to `before` over all rounds.
    ratio: FleetCost,
    machine: Machine,
}

/// CPU time in percent of one core, and memory in mebibytes. Those of agents are means.
#[derive(Debug, Serialize)]
struct FleetCost {
    /// An agent without replicas. `idle_private_mib` is the part of its resident memory that no other process shares.
    idle_cpu: f64,
    idle_mib: f64,
    idle_private_mib: f64,
    /// An agent with two replicas, whose health it checks over HTTP once a second each.
    probing_cpu: f64,
    probing_mib: f64,
    /// The three servers together, which take the heartbeats, and the busiest of them.
    servers_cpu: f64,
    busiest_server_cpu: f64,
}

pub(crate) fn measure(common: &Common, arguments: &IdleFleetArguments) -> Result<IdleFleetReport, Failure> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("icefield.star");
    let probing = arguments.nodes / 10;
    fs::write(&file, format!("PROBING, IDLE = {probing}, {}{FLEET}", arguments.nodes - probing))?;
    let binaries = [arguments.before.clone(), binary(common)?];
    let mut costs = [Vec::new(), Vec::new()];
    for run in 0..arguments.runs {
        // Alternate which build runs first, so that a machine that slows down favours neither.
        for build in if run % 2 == 0 { [0, 1] } else { [1, 0] } {
            costs[build].push(cost(&binaries[build], &file, Duration::from_secs(arguments.seconds))?);
        }
    }
    let [before, now] = costs;
    let ratio =
        |of: fn(&FleetCost) -> f64| median(now.iter().zip(&before).map(|(now, before)| of(now) / of(before)).collect());
    let ratio = FleetCost {
        idle_cpu: ratio(|cost| cost.idle_cpu),
        idle_mib: ratio(|cost| cost.idle_mib),
        idle_private_mib: ratio(|cost| cost.idle_private_mib),
        probing_cpu: ratio(|cost| cost.probing_cpu),
        probing_mib: ratio(|cost| cost.probing_mib),
        servers_cpu: ratio(|cost| cost.servers_cpu),
        busiest_server_cpu: ratio(|cost| cost.busiest_server_cpu),
    };
    Ok(IdleFleetReport { before, now, ratio, machine: Machine::this() })
}

/// Runs the fleet in `file` with one build, and measures it for `time`.
fn cost(binary: &Path, file: &Path, time: Duration) -> Result<FleetCost, Failure> {
    let cluster = DevCluster::without_client(binary.to_owned(), file, Vec::new())?;
    sleep(SETTLE_TIME);
    let processes = cluster.running();
    let pids = |list: &str, prefix: &str| -> Vec<u64> {
        let is_named = |process: &&Value| process["name"].as_str().is_some_and(|name| name.starts_with(prefix));
        let named = processes[list].as_array().into_iter().flatten().filter(is_named);
        named.filter_map(|process| process["pid"].as_u64()).collect()
    };
    let groups = [pids("nodes", "idle"), pids("nodes", "probing"), pids("servers", "")];
    let look = || groups.iter().flatten().map(|pid| Usage::of(*pid)).collect::<Result<Vec<_>, _>>();
    let began = Instant::now();
    let first = look()?;
    sleep(time);
    let took = began.elapsed().as_secs_f64();
    let last = look()?;
    let mut rates = last.iter().zip(&first).map(|(last, first)| last.since(first, took));
    let [idle, probing, servers] = groups.map(|group| rates.by_ref().take(group.len()).collect::<Vec<_>>());
    let idle = UsageRate::mean(&idle);
    let probing = UsageRate::mean(&probing);
    let servers = servers.iter().map(|server| server.cpu_percent);
    Ok(FleetCost {
        idle_cpu: idle.cpu_percent,
        idle_mib: idle.resident_mib,
        idle_private_mib: idle.anonymous_mib,
        probing_cpu: probing.cpu_percent,
        probing_mib: probing.resident_mib,
        servers_cpu: servers.clone().sum(),
        busiest_server_cpu: servers.fold(0.0, f64::max),
    })
}
