use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use icefield::paint::style;
use icefield::{CommandError, output};
use icefield_spec::{Bytes, Millis};
use icefield_worker::{Limits, run_worker};

use super::package::own_binary;
use crate::{Method, Noise, Observable, Program, QasmError, QasmFile, Settings, Task};

/// The limits of the process that reads a circuit. A few lines with loops can unroll to any length.
const PARSE_LIMITS: Limits = Limits { memory: 3 << 30, time: Duration::from_secs(120), max_output: 256 << 20 };

/// The circuit and simulation options.
#[derive(Debug, Args)]
pub(super) struct CircuitArgs {
    /// The circuit, in OpenQASM 2 or 3
    pub(super) file: PathBuf,
    /// The value of an `input` of the circuit
    #[arg(long, value_name = "NAME=VALUE", value_parser = input)]
    input: Vec<(String, f64)>,
    /// Skip measurements of undeclared registers and gates that name a qubit twice, with a warning
    #[arg(long)]
    lenient: bool,
    /// The number of shots
    #[arg(long, value_name = "N", default_value_t = 1024, help_heading = "Results",
          value_parser = clap::value_parser!(u32).range(..=i64::from(Task::MAX_SHOTS)))]
    shots: u32,
    /// Also print the N largest amplitudes before the measurements
    #[arg(long, value_name = "N", help_heading = "Results",
          value_parser = clap::value_parser!(u32).range(1..=i64::from(Task::MAX_AMPLITUDES)))]
    amplitudes: Option<u32>,
    /// Also print the expectation value of an observable before the measurements, like "Z0 Z1" or "0.5 X0 - Z1"
    #[arg(long, value_name = "PAULIS", allow_hyphen_values = true, help_heading = "Results")]
    expect: Vec<Observable>,
    /// The seed of the random choices [default: a random one]
    #[arg(long, value_name = "N", help_heading = "Results")]
    seed: Option<u64>,
    /// The representation of the state [default: clifford if the gates allow it, else statevector]
    #[arg(long, value_parser = method(), help_heading = "Simulation")]
    method: Option<Method>,
    /// The probabilities of errors after each gate (depolarizing, damping, dephasing) and in measurements (readout), like
    /// depolarizing=0.01,readout=0.02
    #[arg(long, value_name = "ERRORS", help_heading = "Simulation")]
    noise: Option<Noise>,
    /// With mps: the largest bond dimension
    #[arg(long, value_name = "N", default_value_t = 64, help_heading = "Simulation",
          value_parser = clap::value_parser!(u32).range(1..=1 << 16))]
    bond_dimension: u32,
    /// With mps, tensor-network and sparse: the memory for the state
    #[arg(long, value_name = "SIZE", default_value = "512MiB", help_heading = "Simulation")]
    memory: Bytes,
    /// The time between two checkpoints
    #[arg(long, value_name = "TIME", default_value = "1m", help_heading = "Simulation")]
    checkpoint: Millis,
    /// The maximum time that the simulation may take
    #[arg(long, value_name = "TIME", default_value = "1h", help_heading = "Simulation")]
    timeout: Millis,
}

fn input(text: &str) -> Result<(String, f64), &'static str> {
    let (name, value) = text.split_once('=').unwrap_or_default();
    let value = value.parse::<f64>().ok().filter(|value| value.is_finite());
    Ok((name.to_owned(), value.ok_or("expected NAME=NUMBER, like theta=0.5")?))
}

fn method() -> impl TypedValueParser<Value = Method> {
    let find = |name: String| Method::ALL.into_iter().find(|method| method.name() == name).ok_or("unknown method");
    PossibleValuesParser::new(Method::ALL.map(Method::name)).try_map(find)
}

/// Returns 32 random bits. They are fit for names and seeds, and not for secrets.
pub(super) fn random() -> u32 {
    RandomState::new().hash_one(()) as u32
}

impl CircuitArgs {
    /// Reads the circuit, and prints its warnings.
    pub(super) fn task(&self) -> Result<Task, CommandError> {
        let inputs = self.input.iter().cloned().collect();
        let program = read(&QasmFile { path: self.file.clone(), inputs, lenient: self.lenient })?;
        for warning in &program.warnings {
            output::print_to_stderr(&format!("{} {warning}\n", style("warning:").for_stderr().yellow().bold()));
        }
        let settings = Settings {
            method: self.method,
            shots: self.shots,
            seed: self.seed.unwrap_or_else(|| random().into()),
            amplitudes: self.amplitudes.unwrap_or(0),
            observables: self.expect.clone(),
            noise: self.noise,
            bond_dimension: self.bond_dimension,
            memory: self.memory.get(),
            checkpoint: self.checkpoint.duration(),
            timeout: self.timeout.duration(),
        };
        Task::new(program, settings).map_err(|error| CommandError::new(error.to_string()))
    }
}

/// Reads a circuit in a process with limits.
fn read(file: &QasmFile) -> Result<Program, CommandError> {
    let mut worker = Command::new(own_binary());
    worker.arg("read");
    let answer = run_worker(worker, std::iter::once(file), &PARSE_LIMITS);
    let unreadable = |cause: &dyn std::error::Error| {
        CommandError::caused_by(format!("{} cannot be read", file.path.display()), cause)
    };
    answer.result.map_err(|failure| unreadable(&failure))?;
    let program: Result<Program, QasmError> =
        serde_json::from_slice(&answer.output).map_err(|error| unreadable(&error))?;
    program.map_err(|error| error.hint.iter().fold(CommandError::new(error.to_string()), CommandError::hint))
}

/// The entry point of the worker process that [`read`] spawns.
pub(super) fn run_parse_worker() -> Result<u8, CommandError> {
    let file: QasmFile = serde_json::from_reader(std::io::stdin().lock()).map_err(std::io::Error::from)?;
    serde_json::to_writer(std::io::BufWriter::new(std::io::stdout().lock()), &Program::read(&file))
        .map_err(std::io::Error::from)?;
    Ok(0)
}
