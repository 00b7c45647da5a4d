use std::fs;
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use super::node::{CONTAINER, Node, ReplicaFiles, Workload, median_ms, now, wait_for, workspace};
use super::podman::Podman;
use crate::dev_cluster::kill;
use crate::machine::Machine;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

const GOAL_OVERHEAD_MS: f64 = 20.0;
const GOAL_EXIT: Duration = Duration::from_millis(300);
const GOAL_CLOSURE: Duration = Duration::from_millis(500);

const BUSYBOX_NIX: &str = r#"derivation {
  name = "busybox";
  system = builtins.currentSystem;
  builder = "/bin/sh";
  args = [ "-c" "PATH=/bin:/usr/bin; mkdir -p $out/bin; cp /bin/busybox $out/bin; ln -s busybox $out/bin/sleep" ];
}
"#;

/// The benchmark's parameters.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ContainerArguments {
    /// Number of starts of each kind
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Number of containers that run at once
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    containers: u32,
    /// Number of them that are killed, one at a time
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    kills: u32,
}

/// Container start latency and exit detection.
#[derive(Debug, Serialize)]
pub(crate) struct ContainerStart {
    /// The benchmark's name.
    name: &'static str,
    /// A description of what is measured.
    measures: &'static str,
    /// The number of starts of each kind.
    runs: u32,
    /// The median time from the agent's decision until the container runs.
    icefield_p50_ms: f64,
    /// The median time of `podman run -d`.
    podman_p50_ms: f64,
    /// The difference between the two, and its goal.
    overhead_ms: f64,
    goal_overhead_ms: f64,
    /// The number of containers that ran at once.
    containers: usize,
    /// The times from `kill -9` of a container until its exit is recorded.
    exit_known: TimeStatistics,
    /// The times from the agent's decision until a Nix closure runs as a container.
    closure_start: TimeStatistics,
    /// The number of images that were stored for the closure; the goal is none.
    closure_images: usize,
    /// True if all goals are reached.
    met: bool,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// Measures starting an image, detecting container exits on a full node, and starting a closure.
pub(crate) fn measure(common: &Common, arguments: ContainerArguments) -> Result<ContainerStart, Failure> {
    let ContainerArguments { runs, containers, kills } = arguments;
    let (closure_start, closure_images) = measure_closure(common, runs)?;

    let mut node = Node::start(common, workspace()?, Vec::new())?;
    let service = Workload { name: "box", run: CONTAINER, memory_mib: 32 };
    node.grow(&service, 1, 1)?;
    let podman = Podman::of(&node)?;
    let image = podman.images()?.pop().ok_or("the agent has stored no image")?;
    let mut ours = Vec::new();
    let mut plain = Vec::new();
    for _ in 0..runs {
        ours.push(time_start(&node.replica(service.name, 0))?);
        plain.push(podman.time_start(&image)?);
    }
    let icefield_p50_ms = median_ms(ours);
    let podman_p50_ms = median_ms(plain);
    let overhead_ms = icefield_p50_ms - podman_p50_ms;

    node.grow(&service, containers, 20)?;
    let replicas: Vec<_> = (0..containers).map(|index| node.replica(service.name, index)).collect();
    let running = replicas.iter().filter(|replica| replica.is_running()).count();
    let sample = replicas.iter().step_by((containers / kills).max(1) as usize).take(kills as usize);
    let exit_known = TimeStatistics::new(GOAL_EXIT, sample.map(time_exit).collect::<Result<_, _>>()?);
    Ok(ContainerStart {
        name: "container-start",
        measures: "the agent's decision until the container runs, in turn with `podman run -d` on the same storage",
        runs,
        icefield_p50_ms,
        podman_p50_ms,
        overhead_ms,
        goal_overhead_ms: GOAL_OVERHEAD_MS,
        containers: running,
        met: overhead_ms <= GOAL_OVERHEAD_MS
            && running == replicas.len()
            && exit_known.met
            && closure_start.met
            && closure_images == 0,
        exit_known,
        closure_start,
        closure_images,
        machine: Machine::this(),
    })
}

/// Returns the start times of a closure, and the number of images on its node afterwards.
fn measure_closure(common: &Common, runs: u32) -> Result<(TimeStatistics, usize), Failure> {
    let directory = workspace()?;
    fs::write(directory.path().join("busybox.nix"), BUSYBOX_NIX)?;
    let at = directory.path().display();
    let variables = vec![
        ("ICEFIELD_NIX_STORE".into(), format!("local?store={at}/store&state={at}/state&log={at}/log")),
        ("NIX_CONFIG".into(), "sandbox = false\nbuild-users-group =\nsubstitute = false\n".into()),
    ];
    let mut node = Node::start(common, directory, variables)?;
    let run = r#"container(nix(nix_file("busybox.nix"), ["sleep", "100000"]), network = "host")"#;
    node.grow(&Workload { name: "closure", run, memory_mib: 32 }, 1, 1)?;
    let times = (0..runs).map(|_| time_start(&node.replica("closure", 0))).collect::<Result<_, _>>()?;
    Ok((TimeStatistics::new(GOAL_CLOSURE, times), Podman::of(&node)?.images()?.len()))
}

/// Kills a container, and returns the time from the agent's decision until the next one runs.
fn time_start(replica: &ReplicaFiles) -> Result<Duration, Failure> {
    let (decided, ready) = replica.restart(replica.container()?)?;
    Ok(ready - decided)
}

/// Kills a container, waits for its restart, and returns the time until its exit was detected.
fn time_exit(replica: &ReplicaFiles) -> Result<Duration, Failure> {
    let before = replica.decided();
    let pid = replica.container()?;
    let next_run = || replica.decided().filter(|decided| Some(*decided) != before);
    let killed = now();
    kill(pid)?;
    // The next run deletes the exit record. If that happens first, its decision time is an upper bound.
    let known = wait_for("the container to exit", Duration::from_millis(1), || replica.ended().or_else(next_run))?;
    wait_for("the next container", Duration::from_millis(20), || {
        let run = next_run()?;
        replica.is_running().then_some(run)
    })?;
    Ok(known.saturating_sub(killed))
}
