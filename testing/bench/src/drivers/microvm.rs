use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use icefield_lab::{TestKernel, write_script};
use serde::Serialize;

use super::node::{Node, ReplicaFiles, Workload, median_ms, workspace};
use crate::machine::Machine;
use crate::{Common, Failure};

const QEMU: &str = "qemu-system-x86_64";
const GOAL_VMM_START_MS: f64 = 20.0;

/// The options of all benchmarks with microVMs.
#[derive(Debug, Clone, Args)]
pub(super) struct Guests {
    /// Memory of each microVM, in MiB
    #[arg(long, default_value_t = 128)]
    pub(super) guest_mib: u32,
    /// Number of microVMs that boot at the same time
    #[arg(long, default_value_t = 2)]
    pub(super) batch: u32,
    /// Directory that keeps the guests' kernel, which is downloaded with apt-get
    #[arg(long, value_name = "DIR", default_value = "target/tmp")]
    kernel_cache: PathBuf,
}

impl Guests {
    /// Copies the guests' kernel into `workspace`, and returns the variables that give it to agents.
    pub(super) fn variables(&self, workspace: &Path) -> Result<Vec<(String, String)>, Failure> {
        let TestKernel { kernel, initrd } = TestKernel::cloud(&self.kernel_cache);
        let mut variables = Vec::new();
        for (name, file) in [("ICEFIELD_GUEST_KERNEL", kernel), ("ICEFIELD_GUEST_INITRD", initrd)] {
            // The users of services may not be able to reach the cache.
            let copy = workspace.join(file.file_name().unwrap_or_default());
            fs::copy(&file, &copy)?;
            variables.push((name.to_owned(), copy.display().to_string()));
        }
        Ok(variables)
    }
}

/// Returns the `run` of a microVM that only sleeps.
pub(super) fn sleeping_guest(from_snapshot: bool) -> String {
    let snapshot = if from_snapshot { ", snapshot = True" } else { "" };
    format!(r#"container(archive("image.tar"), ["sleep", "100000"], isolation = "vm", boot_timeout = "10m"{snapshot})"#)
}

/// The benchmark's parameters.
#[derive(Debug, Clone, Args)]
pub(crate) struct MicrovmArguments {
    /// Number of starts, both with and without a snapshot
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Number of microVMs that run at once
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    microvms: u32,
    #[command(flatten)]
    guests: Guests,
}

/// The starts of microVMs.
#[derive(Debug, Serialize)]
pub(crate) struct MicrovmStart {
    /// The benchmark's name.
    name: &'static str,
    /// A description of what is measured.
    measures: &'static str,
    /// The number of starts of each kind.
    runs: u32,
    /// The median time from the agent's decision until QEMU is executed, and its goal.
    vmm_start_p50_ms: f64,
    goal_vmm_start_ms: f64,
    /// The median time from the agent's decision until the guest is ready, by booting and from a snapshot.
    boot_ready_p50_ms: f64,
    snapshot_ready_p50_ms: f64,
    /// The number of microVMs that ran at once.
    microvms: usize,
    /// True if the start is fast enough, and all microVMs ran at once.
    met: bool,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// Measures the restarts of one microVM, with and without a snapshot, and then fills a node.
pub(crate) fn measure(common: &Common, arguments: &MicrovmArguments) -> Result<MicrovmStart, Failure> {
    let MicrovmArguments { runs, microvms, guests } = arguments;
    let start = |from_snapshot: bool, replicas: u32| -> Result<_, Failure> {
        let directory = workspace()?;
        let (wrapper, path) = Wrapper::install(directory.path())?;
        let mut variables = guests.variables(directory.path())?;
        variables.push(("PATH".into(), path));
        let mut node = Node::start(common, directory, variables)?;
        let service = Workload { name: "guest", run: &sleeping_guest(from_snapshot), memory_mib: guests.guest_mib };
        node.grow(&service, 1, 1)?;
        let (executed, ready) = wrapper.time_starts(&node.replica(service.name, 0), *runs)?;
        node.grow(&service, replicas, guests.batch)?;
        let running = (0..replicas).filter(|index| node.replica(service.name, *index).is_running()).count();
        Ok((executed, ready, running))
    };
    let (_, snapshot_ready_p50_ms, _) = start(true, 1)?;
    let (vmm_start_p50_ms, boot_ready_p50_ms, running) = start(false, *microvms)?;
    Ok(MicrovmStart {
        name: "microvm-start",
        measures: "the agent's decision until QEMU is executed, and until the guest has started its program",
        runs: *runs,
        vmm_start_p50_ms,
        goal_vmm_start_ms: GOAL_VMM_START_MS,
        boot_ready_p50_ms,
        snapshot_ready_p50_ms,
        microvms: running,
        met: vmm_start_p50_ms <= GOAL_VMM_START_MS && running == *microvms as usize,
        machine: Machine::this(),
    })
}

/// A QEMU wrapper script that records each start. Its own overhead counts against the agent.
struct Wrapper {
    /// The file with a line for each start: the process, and the nanoseconds since 1970.
    notes: PathBuf,
}

impl Wrapper {
    /// Writes the script into `directory`. Also returns a `PATH` that finds it first.
    fn install(directory: &Path) -> Result<(Self, String), Failure> {
        let path = std::env::var("PATH")?;
        let real = std::env::split_paths(&path).map(|directory| directory.join(QEMU)).find(|program| program.exists());
        let real = real.ok_or_else(|| format!("{QEMU} is not in PATH"))?;
        let notes = directory.join("starts");
        fs::write(&notes, "")?;
        fs::set_permissions(&notes, fs::Permissions::from_mode(0o666))?;
        let script = format!("#!/bin/sh\ndate \"+$$ %s%N\" >> {notes:?}\nexec {real:?} \"$@\"\n");
        write_script(&directory.join(QEMU), &script);
        Ok((Self { notes }, format!("{}:{path}", directory.display())))
    }

    /// Returns the process and the time of the latest start.
    fn latest(&self) -> Result<(u32, Duration), Failure> {
        let notes = fs::read_to_string(&self.notes)?;
        let (pid, time) = notes.lines().last().and_then(|line| line.split_once(' ')).ok_or("QEMU has not started")?;
        Ok((pid.parse()?, Duration::from_nanos(time.parse()?)))
    }

    /// Restarts the node's only microVM. Returns the median milliseconds until QEMU starts and until the guest is ready.
    fn time_starts(&self, replica: &ReplicaFiles, runs: u32) -> Result<(f64, f64), Failure> {
        let mut until_executed = Vec::new();
        let mut until_ready = Vec::new();
        for _ in 0..runs {
            let (decided, ready) = replica.restart(self.latest()?.0)?;
            until_executed.push(self.latest()?.1.checked_sub(decided).ok_or("QEMU's start was not recorded")?);
            until_ready.push(ready - decided);
        }
        Ok((median_ms(until_executed), median_ms(until_ready)))
    }
}
