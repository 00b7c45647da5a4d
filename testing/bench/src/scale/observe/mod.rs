//! The cost of metrics, of their history, and of the dashboard.

mod agents;
mod history;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::ApplyRequest;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use self::agents::AgentCost;
use super::agent::Agent;
use super::fleet::{FleetCounts, SimulatedFleet};
use super::{SETTLE_TIME, WAIT_TIMEOUT, allow_connections, spec, steady, until_healthy};
use crate::dev_cluster::DevCluster;
use crate::machine::Machine;
use crate::server_group::{ServerGroup, token};
use crate::{Common, Failure};

/// The size of the fleet and of its history, and the length of the measurements.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ObserveArguments {
    /// Number of agents
    #[arg(long, default_value_t = 5_000)]
    nodes: u32,
    /// Number of replicas; each service has 500 of them
    #[arg(long, default_value_t = 50_000)]
    replicas: u32,
    /// Time to measure the leader with samples, and the agents, in seconds
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Skip the measurements that need Node.js and Chromium
    #[arg(long)]
    no_browser: bool,
}

/// The results for the metrics history, the dashboard and an agent.
#[derive(Debug, Serialize)]
pub(crate) struct Observe {
    name: &'static str,
    measures: &'static str,
    nodes: u32,
    replicas: u32,
    history: HistoryCost,
    /// The first page of `examples/hello`.
    first_page: Option<Page>,
    /// The first page of the large fleet.
    fleet_page: Option<Page>,
    agent: AgentCost,
    failed_requests: u64,
    first_failure: Option<String>,
    /// The goals that were not reached.
    missed: Vec<&'static str>,
    met: bool,
    machine: Machine,
}

/// The leader's load. The pairs are of a fleet that sends no samples to servers without a history, and of one that sends them to
/// servers with a full history.
#[derive(Debug, Serialize)]
struct HistoryCost {
    leader_cpu_percent: [f64; 2],
    leader_resident_mib: [f64; 2],
    /// The time to fold the steps of half an hour, which happens once in that time.
    fold_seconds: f64,
    /// The difference of the pair, and the folding.
    cpu_percent: f64,
    resident_mib: f64,
    /// The size of the file with 30 days.
    disk_mib: f64,
    samples_per_second: f64,
}

/// The output of `measure.mjs`, of five visits without a cache.
#[derive(Debug, Serialize, Deserialize)]
struct Page {
    /// The bytes of the page, its scripts and its styles.
    bytes: u64,
    /// The time from the page request until the fleet view is rendered.
    drawn_ms: PageTimes,
    /// The time from cordoning a node until the fleet view shows it.
    follow_ms: PageTimes,
}

#[derive(Debug, Serialize, Deserialize)]
struct PageTimes {
    p50: u64,
    max: u64,
}

/// The results of one run of the fleet.
struct LeaderLoad {
    cpu_percent: f64,
    resident_mib: f64,
    samples_per_second: f64,
    page: Option<Page>,
    failures: (u64, Option<String>),
}

pub(crate) async fn measure(common: &Common, arguments: ObserveArguments) -> Result<Observe, Failure> {
    let ObserveArguments { nodes, replicas, seconds, no_browser } = arguments;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("history.redb");
    let path = file.clone();
    let filling =
        tokio::task::spawn_blocking(move || history::fill(&path, nodes, replicas).map_err(|error| error.to_string()));
    let agent = agents::measure(common, Duration::from_secs(seconds)).await?;
    let fold_seconds = filling.await??.as_secs_f64();
    let disk_mib = file.metadata()?.len() as f64 / f64::from(1 << 20);
    let first_page = if no_browser { None } else { Some(small_page(common).await?) };

    let without = run(common, ObserveArguments { seconds: seconds / 4, no_browser: true, ..arguments }, None).await?;
    let with = run(common, arguments, Some(&file)).await?;
    let history = HistoryCost {
        leader_cpu_percent: [without.cpu_percent, with.cpu_percent],
        leader_resident_mib: [without.resident_mib, with.resident_mib],
        fold_seconds,
        cpu_percent: with.cpu_percent - without.cpu_percent + fold_seconds / 18.0,
        resident_mib: with.resident_mib - without.resident_mib,
        disk_mib,
        samples_per_second: with.samples_per_second,
    };
    let holds = |page: &Option<Page>, goal: fn(&Page) -> bool| page.as_ref().is_none_or(goal);
    let goals = [
        ("history: 300 MiB of memory", history.resident_mib <= 300.0),
        ("history: 2 GiB of disk", history.disk_mib <= 2_048.0),
        ("history: 10 % of a core", history.cpu_percent <= 10.0),
        ("fleet: rendered in 1 s", holds(&with.page, |page| page.drawn_ms.p50 <= 1_000)),
        ("fleet: updated within 1 s", holds(&with.page, |page| page.follow_ms.max <= 1_000)),
        ("first page: 300 kB", holds(&first_page, |page| page.bytes <= 300_000)),
        ("first page: usable in 500 ms", holds(&first_page, |page| page.drawn_ms.p50 <= 500)),
        ("agent: 0.05 % of a core", agent.cpu_percent <= 0.05),
    ];
    let missed: Vec<&str> = goals.into_iter().filter(|(_, is_met)| !is_met).map(|(goal, _)| goal).collect();
    Ok(Observe {
        name: "observe",
        measures: "simulated agents, three servers and Chromium, all on this machine; and real agents",
        nodes,
        replicas,
        history,
        first_page,
        fleet_page: with.page,
        agent,
        failed_requests: with.failures.0,
        first_failure: with.failures.1,
        met: missed.is_empty() && with.failures.0 == 0,
        missed,
        machine: Machine::this(),
    })
}

/// Runs the fleet. With a `history`, each server starts with a copy of it, and the agents send samples.
async fn run(common: &Common, arguments: ObserveArguments, history: Option<&Path>) -> Result<LeaderLoad, Failure> {
    let ObserveArguments { nodes, replicas, seconds, no_browser } = arguments;
    let servers = ServerGroup::start_with(common, history.as_slice()).await?;
    allow_connections()?;
    let apply = async |replicas| {
        Ok::<_, Failure>(servers.client.apply(&ApplyRequest::unconditional(spec(nodes, replicas)?)).await?)
    };
    apply(0).await?;
    let fleet = Arc::new(SimulatedFleet::new(servers.addresses.clone(), None));
    let mut agents = JoinSet::new();
    for number in 1..=nodes {
        agents.spawn(Agent::new(number, None, Arc::clone(&fleet)).run());
        // If too many connected at once, the kernel would drop connections.
        until(&fleet, |counts| counts.served + 200 >= number as usize).await?;
    }
    until(&fleet, |counts| counts.served == nodes as usize).await?;
    apply(replicas).await?;
    until_healthy(&servers.client, &spec(nodes, replicas)?).await?;
    if history.is_some() {
        fleet.is_sampling.send_replace(true);
        until(&fleet, |counts| counts.samples >= nodes as usize).await?;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    let leader = servers.leader().await?;
    let at =
        servers.addresses.iter().position(|address| *address == leader).ok_or("the leader is an unknown server")?;
    let before = fleet.counts().clone();
    let load = steady(&servers.pids()[at..=at], Duration::from_secs(seconds.max(1))).await?;
    let after = fleet.counts().clone();
    let page = if no_browser { None } else { Some(visit(&format!("http://{leader}"), token(), "n-1").await?) };
    agents.shutdown().await;
    Ok(LeaderLoad {
        cpu_percent: load.cpu_percent[0],
        resident_mib: load.resident_mib[0] as f64,
        samples_per_second: (after.samples - before.samples) as f64 / load.seconds,
        page,
        failures: (
            after.failures - before.failures,
            if after.failures > before.failures { after.failure } else { None },
        ),
    })
}

async fn until(fleet: &SimulatedFleet, is_so: impl Fn(&FleetCounts) -> bool) -> Result<(), Failure> {
    let began = Instant::now();
    while !is_so(&fleet.counts()) {
        if began.elapsed() > WAIT_TIMEOUT {
            return Err(format!("timed out waiting for the agents: {:?}", fleet.counts()).into());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

async fn small_page(common: &Common) -> Result<Page, Failure> {
    let cluster = DevCluster::start(common, "hello")?;
    let status = cluster.client.status(None, Duration::ZERO).await?;
    let token = std::fs::read_to_string(cluster.directory().join("token"))?;
    visit(&status.servers[0].api, token.trim(), status.nodes[0].name.as_str()).await
}

/// Opens a server's dashboard in Chromium, and cordons `node` there.
async fn visit(server: &str, token: &str, node: &str) -> Result<Page, Failure> {
    let mut command = Command::new("node");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/control/dashboard/tests/measure.mjs"));
    command.arg(format!("{server}/#token={token}")).arg(node);
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("the browser has failed; `./test system` installs what it needs: {why}").into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}
