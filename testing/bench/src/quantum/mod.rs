//! Benchmarks of quantum circuits, and of the Ising solvers.

mod circuits;
mod cuts;
mod layouts;
mod qasmbench;
mod speed;
mod split;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Failure;
use crate::machine::Machine;

#[derive(Debug, Args)]
pub(crate) struct QuantumArguments {
    /// Measure only this part
    #[arg(long)]
    only: Option<QuantumPart>,
    /// A Python that has qulacs and qiskit-aer
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    python: PathBuf,
    /// The numbers of qubits; the split state has the last
    #[arg(long, value_delimiter = ',', default_value = "22,24,26", value_parser = clap::value_parser!(u32).range(12..=34))]
    qubits: Vec<u32>,
    /// Number of runs of each circuit and placement problem
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// The directory of QASMBench; without it, that part is skipped
    #[arg(long, value_name = "DIR")]
    qasmbench: Option<PathBuf>,
    /// The files G43 and G22 of the G-set; without them, that part is skipped
    #[arg(long, value_name = "FILE", num_args = 1..)]
    graphs: Vec<PathBuf>,
    /// Number of runs on each graph
    #[arg(long, default_value_t = 10)]
    cut_runs: u32,
    /// Time of each solver for a placement problem, in seconds
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Be the replica with this directory, for the part split
    #[arg(long, hide = true)]
    replica: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum QuantumPart {
    Speed,
    Split,
    Qasmbench,
    Cuts,
    Layouts,
}

/// The parts that were measured.
#[derive(Debug, Serialize)]
pub(crate) struct QuantumReport {
    speed: Option<Vec<speed::CircuitTimes>>,
    split: Option<Vec<split::SplitRun>>,
    qasmbench: Option<qasmbench::Agreement>,
    cuts: Option<cuts::CutsReport>,
    layouts: Option<layouts::LayoutsReport>,
    machine: Machine,
}

pub(crate) async fn measure(arguments: &QuantumArguments) -> Result<QuantumReport, Failure> {
    let QuantumArguments { only, python, qubits, runs, qasmbench, graphs, cut_runs, seconds, replica } = arguments;
    if let Some(directory) = replica {
        split::take_part(directory).await?;
        std::process::exit(0);
    }
    let is_wanted = |part| only.is_none_or(|only| only == part);
    let qasmbench = if is_wanted(QuantumPart::Qasmbench) { qasmbench.as_deref() } else { None };
    Ok(QuantumReport {
        speed: is_wanted(QuantumPart::Speed).then(|| speed::compare(python, qubits, *runs)).transpose()?,
        split: match qubits.last() {
            Some(qubits) if is_wanted(QuantumPart::Split) => Some(split::measure(*qubits, *runs)?),
            _ => None,
        },
        qasmbench: qasmbench.map(|directory| qasmbench::compare(python, directory)).transpose()?,
        cuts: (is_wanted(QuantumPart::Cuts) && !graphs.is_empty())
            .then(|| cuts::measure_cuts(graphs, *cut_runs))
            .transpose()?,
        layouts: is_wanted(QuantumPart::Layouts).then(|| layouts::measure_layouts(*seconds, *runs)).transpose()?,
        machine: Machine::this(),
    })
}

/// Sends a request to `peers.py`, and returns its response.
fn run_peers<T: DeserializeOwned>(python: &Path, question: &serde_json::Value) -> Result<T, Failure> {
    let mut command = Command::new(python);
    let mut peer =
        command.args(["-c", include_str!("peers.py")]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    peer.stdin.take().ok_or("Python has no stdin")?.write_all(&serde_json::to_vec(question)?)?;
    let answer = peer.wait_with_output()?;
    if !answer.status.success() {
        return Err("the peers have failed; --python must have qulacs and qiskit-aer".into());
    }
    Ok(serde_json::from_slice(&answer.stdout)?)
}
