pub(crate) mod fleet;
mod serf;
mod usage;
mod wakeup_baseline;

use std::fs;
use std::time::{Duration, Instant};

use serde::Serialize;

use self::usage::{Usage, UsageRate};
use self::wakeup_baseline::WakeupBaseline;
use crate::dev_cluster::{DevCluster, all_healthy};
use crate::machine::Machine;
use crate::{Common, Failure};

/// The cost of agents that have nothing to do.
#[derive(Debug, Serialize)]
pub(crate) struct AgentIdle {
    /// The benchmark's name.
    name: &'static str,
    /// A description of what is measured.
    measures: &'static str,
    /// The length of the measurement.
    seconds: u64,
    /// The agent of a node that has no replicas.
    idle: UsageRate,
    /// The agent of a node with two replicas, whose health it checks over HTTP once a second each.
    probing: UsageRate,
    /// The CPU time of a thread that wakes up four times a second and does nothing, in percent of one core.
    wakeup_baseline_cpu_percent: f64,
    /// The mean of three serf agents, which only track their group's members, measured at the same time.
    #[serde(skip_serializing_if = "Option::is_none")]
    serf: Option<UsageRate>,
    /// The version of serf.
    #[serde(skip_serializing_if = "Option::is_none")]
    serf_version: Option<String>,
    /// The CPU limit for the agent without replicas.
    goal_cpu_percent: f64,
    /// True if the limit is kept.
    met: bool,
    /// The machine that ran the benchmark.
    machine: Machine,
}

const GOAL_CPU: f64 = 0.1;

/// The node `idle` is too small for any replica.
const CLUSTER: &str = r#"
cluster("rest")
node("probing", cpu = 2, memory = "1GiB")
node("idle", cpu = "1m", memory = "1MiB")
service("web",
    run = exec(["python3", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"]),
    replicas = 2, cpu = "250m", memory = "64MiB",
    ports = {"http": dynamic()}, health = http("/", port = "http", interval = "1s"))
"#;

/// Measures two agents for `seconds`, and with `serf` also three serf agents.
pub(crate) async fn measure(common: &Common, seconds: u64, serf: bool) -> Result<AgentIdle, Failure> {
    let home = tempfile::tempdir()?;
    let file = home.path().join("icefield.star");
    fs::write(&file, CLUSTER)?;
    let cluster = DevCluster::of(common, &file)?;
    let group = if serf { Some(serf::SerfGroup::start().await?) } else { None };
    cluster.until(all_healthy).await?;
    let processes = cluster.running();
    let agent = |node: &str| -> Result<u64, Failure> {
        let agents = processes["nodes"].as_array().ok_or("no agents are running")?;
        let pid = agents.iter().find(|one| one["name"] == node).and_then(|one| one["pid"].as_u64());
        Ok(pid.ok_or("an agent has no process")?)
    };
    let mut pids = vec![agent("idle")?, agent("probing")?];
    pids.extend(group.iter().flat_map(serf::SerfGroup::pids));
    let look = || pids.iter().map(|pid| Usage::of(*pid)).collect::<Result<Vec<_>, _>>();
    let baseline = WakeupBaseline::start()?;
    // The cost of starting is not measured.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = look()?;
    let baseline_cpu = baseline.time()?;
    let began = Instant::now();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let after = look()?;
    let took = began.elapsed().as_secs_f64();
    let baseline_cpu = baseline.time()? - baseline_cpu;
    let used: Vec<UsageRate> = before.iter().zip(&after).map(|(before, after)| after.since(before, took)).collect();
    let idle = used[0];
    let probing = used[1];
    Ok(AgentIdle {
        name: "agent-idle",
        measures: "resource usage of idle agents",
        seconds,
        idle,
        probing,
        wakeup_baseline_cpu_percent: baseline_cpu as f64 / 1e7 / took,
        serf: group.is_some().then(|| UsageRate::mean(&used[2..])),
        serf_version: group.is_some().then(serf::version).transpose()?,
        goal_cpu_percent: GOAL_CPU,
        met: idle.cpu_percent <= GOAL_CPU,
        machine: Machine::this(),
    })
}
