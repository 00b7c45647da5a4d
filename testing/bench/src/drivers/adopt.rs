use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use clap::Args;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use super::microvm::{Guests, sleeping_guest};
use super::node::{CONTAINER, Node, Workload, wait_for, workspace};
use crate::dev_cluster::kill;
use crate::machine::Machine;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

/// The time after a takeover in which a wrong restart would show.
const AFTERMATH: Duration = Duration::from_secs(5);

/// The benchmark's parameters.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdoptArguments {
    /// Number of restarts of the agent
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Number of replicas, including containers and microVMs
    #[arg(long, default_value_t = 200)]
    replicas: u32,
    /// Number of containers
    #[arg(long, default_value_t = 50)]
    containers: u32,
    /// Number of microVMs
    #[arg(long, default_value_t = 10)]
    microvms: u32,
    #[command(flatten)]
    guests: Guests,
}

/// Restarts of an agent whose replicas keep running.
#[derive(Debug, Serialize)]
pub(crate) struct Adopt {
    /// The benchmark's name.
    name: &'static str,
    /// A description of what is measured.
    measures: &'static str,
    /// The number of all replicas, and of the containers and microVMs among them.
    replicas: u32,
    containers: u32,
    microvms: u32,
    /// The times of the takeovers.
    takeover: TimeStatistics,
    /// The number of replicas whose first run has exited; the goal is none.
    restarted: usize,
    /// True if both goals are reached.
    met: bool,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// Kills the agent of a full node several times. The dev cluster starts the next one.
pub(crate) fn measure(common: &Common, arguments: &AdoptArguments) -> Result<Adopt, Failure> {
    let AdoptArguments { runs, replicas, containers, microvms, ref guests } = *arguments;
    let programs =
        replicas.checked_sub(containers + microvms).ok_or("--replicas must include containers and microVMs")?;
    let directory = workspace()?;
    let variables = if microvms > 0 { guests.variables(directory.path())? } else { Vec::new() };
    let mut node = Node::start(common, directory, variables)?;
    let guest = sleeping_guest(false);
    let mut all = Vec::new();
    for (service, count, batch) in [
        (Workload { name: "guest", run: &guest, memory_mib: guests.guest_mib }, microvms, guests.batch),
        (Workload { name: "box", run: CONTAINER, memory_mib: 32 }, containers, 20),
        (Workload { name: "program", run: r#"exec(["sleep", "100000"])"#, memory_mib: 16 }, programs, programs),
    ] {
        node.grow(&service, count, batch)?;
        all.extend((0..count).map(|index| node.replica(service.name, index)));
    }
    let first_runs: Option<Vec<_>> = all.iter().map(|replica| replica.decided()).collect();
    let first_runs = first_runs.ok_or("a healthy replica has no recorded run")?;
    let times = (0..runs).map(|_| time_takeover(&node, all.len())).collect::<Result<_, _>>()?;
    let takeover = TimeStatistics::new(Duration::from_secs(1), times);
    let pairs = all.iter().zip(first_runs);
    let restarted = pairs.filter(|(replica, run)| replica.decided() != Some(*run) || replica.ended().is_some()).count();
    Ok(Adopt {
        name: "adopt",
        measures: "the start of the agent's process until it has logged the takeover of its last replica",
        replicas,
        containers,
        microvms,
        met: takeover.met && restarted == 0,
        takeover,
        restarted,
        machine: Machine::this(),
    })
}

fn time_takeover(node: &Node, replicas: usize) -> Result<Duration, Failure> {
    let agent = || u32::try_from(node.cluster.running()["nodes"][0]["pid"].as_u64()?).ok();
    let log = node.cluster.directory().join("logs/node-n1.log");
    let before = takeovers(&log)?;
    let old = agent().ok_or("the agent has no process")?;
    kill(old)?;
    let is_done = || takeovers(&log).ok().filter(|count| *count >= before + replicas);
    wait_for("the takeover of all replicas", Duration::from_millis(5), is_done)?;
    let done = Duration::try_from(clock_gettime(ClockId::Boottime))?;
    let new = wait_for("the next agent", Duration::from_millis(5), || agent().filter(|pid| *pid != old))?;
    let time = done.saturating_sub(started(new)?);
    sleep(AFTERMATH);
    Ok(time)
}

fn takeovers(log: &Path) -> Result<usize, Failure> {
    Ok(fs::read_to_string(log)?.matches("adopted").count())
}

/// Returns the time from the machine's boot until the start of a process, rounded down to 10 ms.
fn started(pid: u32) -> Result<Duration, Failure> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // This is field 22 in proc_pid_stat(5). The program's name, field 2, can contain spaces.
    let ticks =
        stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(19)).ok_or("a short /proc/PID/stat")?;
    Ok(Duration::from_millis(10 * ticks.parse::<u64>()?))
}
