use std::time::Duration;

use icefield_api::{EventKind, NodeState, Status};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use crate::dev_cluster::{DevCluster, all_healthy};
use crate::machine::Machine;
use crate::random::Random;
use crate::{Common, Failure};

/// The effect of pausing processes.
#[derive(Debug, Serialize)]
pub(crate) struct Stall {
    /// The benchmark's name.
    name: &'static str,
    /// A description of what is measured.
    measures: &'static str,
    /// The number of times that some processes were paused.
    runs: usize,
    /// The seed of the random choices.
    seed: u64,
    /// The number of paused agents, over all runs. `stopped_servers` is that of the servers.
    stopped_agents: usize,
    stopped_servers: usize,
    /// The longest pause, in milliseconds.
    longest_ms: u64,
    /// The number of nodes that were suspect when the processes went on, over all runs.
    suspects: usize,
    /// The number of times that a node was declared lost. Each was an error.
    pub(crate) false_lost: usize,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// The longest time that a process is paused, in milliseconds.
const MAX_STALL: usize = 1_000;

/// Pauses random agents and servers for a while, again and again.
pub(crate) async fn measure(common: &Common, runs: usize, seed: u64) -> Result<Stall, Failure> {
    let cluster = DevCluster::start(common, "hello")?;
    let mut random = Random::new(seed);
    let mut stall = Stall {
        name: "stall",
        measures: "nodes falsely declared lost while random sets of agents and servers are paused by SIGSTOP for up to a second",
        runs,
        seed,
        stopped_agents: 0,
        stopped_servers: 0,
        longest_ms: 0,
        suspects: 0,
        false_lost: 0,
        machine: Machine::this(),
    };
    let mut last = last_event(&cluster).await?;
    for _ in 0..runs {
        cluster.until(is_healthy).await?;
        tokio::time::sleep(Duration::from_millis(random.below(500) as u64)).await;
        let servers = pids(&cluster, "servers")?;
        let agents = pids(&cluster, "nodes")?;
        let mut stopped: Vec<(u64, Pid)> = Vec::new();
        for (pids, count) in [(servers, &mut stall.stopped_servers), (agents, &mut stall.stopped_agents)] {
            let chosen: Vec<_> = pids.into_iter().filter(|_| random.below(2) == 0).collect();
            *count += chosen.len();
            stopped.extend(chosen.into_iter().map(|pid| (1 + random.below(MAX_STALL) as u64, pid)));
        }
        stopped.sort_by_key(|(millis, _)| *millis);
        for (_, pid) in &stopped {
            kill_process(*pid, Signal::STOP)?;
        }
        let mut passed = 0;
        for (millis, pid) in stopped {
            tokio::time::sleep(Duration::from_millis(millis - passed)).await;
            passed = millis;
            kill_process(pid, Signal::CONT)?;
        }
        stall.longest_ms = stall.longest_ms.max(passed);
        let status = cluster.until(|status| status.leader.is_some()).await?;
        stall.suspects += status.nodes.iter().filter(|node| node.state == NodeState::Suspect).count();
        cluster.until(is_healthy).await?;
        let events = cluster.client.events(Some(last), Duration::ZERO).await?.events;
        let lost = |event: &&icefield_api::Event| event.kind == EventKind::Node && event.message.starts_with("lost");
        stall.false_lost += events.iter().filter(lost).count();
        last = events.last().map_or(last, |event| event.number);
    }
    Ok(stall)
}

fn is_healthy(status: &Status) -> bool {
    all_healthy(status)
        && status.leader.is_some()
        && status.nodes.iter().all(|node| matches!(node.state, NodeState::Ready))
}

async fn last_event(cluster: &DevCluster) -> Result<u64, Failure> {
    let events = cluster.client.events(None, Duration::ZERO).await?.events;
    Ok(events.last().map_or(0, |event| event.number))
}

/// Returns the PIDs of all servers or of all agents.
fn pids(cluster: &DevCluster, kind: &str) -> Result<Vec<Pid>, Failure> {
    let processes = cluster.running();
    let all = processes[kind].as_array().ok_or_else(|| format!("no {kind} run"))?;
    let pid = |one: &serde_json::Value| Pid::from_raw(i32::try_from(one["pid"].as_u64()?).ok()?);
    Ok(all.iter().filter_map(pid).collect())
}
