//! A state vector on one, two and four processes of this machine, which are connected as replicas are.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command};

use icefield_quantum::{Gang, Outcome, Replica, RunKey, RunState, Task};
use serde::Serialize;
use serde_json::{Value, json};

use super::circuits::{KINDS, task};
use crate::Failure;

const ADDRESS: &str = "127.0.0.1";

/// The fastest run of a circuit on a number of processes.
#[derive(Debug, Serialize)]
pub(super) struct SplitRun {
    circuit: &'static str,
    qubits: u32,
    processes: usize,
    seconds: f64,
    /// The part of the time that the first process spent on exchanges, with its waits for the others.
    exchange_seconds: f64,
    /// The data that each process sent.
    exchange_mib: f64,
    /// The peak of the first process's resident memory.
    peak_mib: u64,
    /// True if the counts are those of one process, and the largest amplitudes are within 10^-10 of its.
    equal: bool,
}

/// Processes that are killed when this is dropped.
struct ReplicaProcesses(Vec<Child>);

impl Drop for ReplicaProcesses {
    fn drop(&mut self) {
        for process in &mut self.0 {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

pub(super) fn measure(qubits: u32, runs: u32) -> Result<Vec<SplitRun>, Failure> {
    let directory = tempfile::tempdir()?;
    let mut reports = Vec::new();
    for kind in KINDS {
        let task = task(&directory.path().join("circuit.qasm"), kind, qubits, 64)?;
        let mut all: Vec<(Outcome, u64)> = Vec::new();
        for size in (0..runs).flat_map(|_| [1, 2, 4]) {
            all.push(run(&task, size)?);
        }
        for processes in [1, 2, 4] {
            let own = || all.iter().filter(|(outcome, _)| outcome.replicas == processes);
            let (outcome, peak_mib) =
                own().min_by(|a, b| a.0.seconds.total_cmp(&b.0.seconds)).ok_or("there was no run")?;
            reports.push(SplitRun {
                circuit: kind.0,
                qubits,
                processes,
                seconds: outcome.seconds,
                exchange_seconds: outcome.exchange_seconds,
                exchange_mib: outcome.exchange_bytes as f64 / f64::from(1 << 20),
                peak_mib: *peak_mib,
                equal: own().all(|(outcome, _)| is_equal(outcome, &all[0].0)),
            });
        }
    }
    Ok(reports)
}

fn is_equal(a: &Outcome, b: &Outcome) -> bool {
    let a = &a.results;
    let b = &b.results;
    let mut pairs = a.amplitudes.iter().zip(&b.amplitudes);
    a.counts == b.counts
        && a.amplitudes.len() == b.amplitudes.len()
        && pairs.all(|(a, b)| a.state == b.state && (a.re - b.re).hypot(a.im - b.im) < 1e-10)
}

/// Runs a task on `size` processes. Returns its outcome, and the peak of one's memory in MiB.
fn run(task: &Task, size: usize) -> Result<(Outcome, u64), Failure> {
    let directory = tempfile::tempdir()?;
    let listeners = (0..size).map(|_| TcpListener::bind((ADDRESS, 0))).collect::<Result<Vec<_>, _>>()?;
    let ports = listeners.into_iter().map(|own| Ok(own.local_addr()?.port())).collect::<Result<Vec<_>, Failure>>()?;
    let endpoint =
        |(index, port)| json!({"index": index, "node": "here", "address": ADDRESS, "ports": {Gang::PORT: port}});
    fs::write(
        directory.path().join("endpoints"),
        serde_json::to_vec(&Vec::from_iter(ports.iter().enumerate().map(endpoint)))?,
    )?;
    fs::write(directory.path().join(Task::FILE), serde_json::to_vec(task)?)?;
    fs::write(directory.path().join("key"), RunKey::generate()?)?;
    let mut processes = ReplicaProcesses(Vec::new());
    for rank in 0..size {
        let own = directory.path().join(rank.to_string());
        fs::create_dir(&own)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["quantum", "--replica"]).arg(own);
        if size > 1 {
            command.envs(Gang::ENVIRONMENT);
        }
        processes.0.push(command.spawn()?);
    }
    if !processes.0[0].wait()?.success() {
        return Err("the first process has failed".into());
    }
    let peak = fs::read_to_string(directory.path().join("0/status"))?;
    let peak =
        peak.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    let mut states = Vec::new();
    icefield_quantum::watch(&directory.path().join("0"), &mut states)?;
    match serde_json::from_slice(&states)? {
        RunState::Done(outcome) => Ok((*outcome, peak.unwrap_or(0) >> 10)),
        other => Err(format!("the run has not succeeded: {other:?}").into()),
    }
}

/// Runs as one replica of the gang. Its directory is named after its rank.
pub(super) async fn take_part(directory: &Path) -> Result<(), Failure> {
    let run = directory.parent().ok_or("the directory is in no run")?;
    let rank: usize =
        directory.file_name().and_then(|name| name.to_str()?.parse().ok()).ok_or("the directory names no rank")?;
    let endpoints = run.join("endpoints");
    let listed: Vec<Value> = serde_json::from_slice(&fs::read(&endpoints)?)?;
    let port = listed.get(rank).and_then(|own| own["ports"][Gang::PORT].as_u64()).ok_or("the replica is not listed")?;
    let key = RunKey::from_pem(&fs::read(run.join("key"))?)?;
    let gang = Gang {
        rank,
        size: listed.len(),
        node: "here".into(),
        listen: (ADDRESS.into(), port.try_into()?),
        endpoints,
        key,
    };
    let task = serde_json::from_slice(&fs::read(run.join(Task::FILE))?)?;
    Replica { task, directory: directory.into(), gang: (gang.size > 1).then_some(gang) }.run().await?;
    Ok(fs::write(directory.join("status"), fs::read("/proc/self/status")?)?)
}
