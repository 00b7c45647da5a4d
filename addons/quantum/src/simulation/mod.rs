//! A simulation as a sequence of steps, between which it reports its progress and writes checkpoints.

mod shard;
mod shots;
mod transport;
mod vector;

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prism_q::{Limits, PrismError};

use self::shots::Shots;
use self::vector::FinalVector;
use crate::checkpoints::Checkpoints;
use crate::gang::Links;
use crate::program::Compiled;
use crate::{Outcome, Progress, Results, Task};

/// The reason why a simulation has ended without results.
#[derive(Debug, thiserror::Error)]
pub enum SimulationError {
    /// A connection or a checkpoint could not be read. Another attempt may succeed.
    #[error(transparent)]
    Interrupted(#[from] io::Error),
    /// A shot did not end.
    #[error("{place} did not terminate within {} steps of one shot; assuming an infinite loop", shots::MAX_STEPS)]
    InfiniteLoop {
        /// The source location of the loop.
        place: String,
    },
    /// The state exceeded the memory limit.
    #[error("the state does not fit in memory: {operation} needs {required} {unit}, but the limit is {limit}")]
    TooLarge {
        /// The operation of the library.
        operation: String,
        /// The required amount.
        required: u128,
        /// The maximum allowed amount.
        limit: u128,
        /// The unit of `required` and `limit`.
        unit: String,
    },
    /// The library has rejected the circuit.
    #[error(transparent)]
    Rejected(PrismError),
    /// The library has panicked with this message.
    #[error("the simulator has crashed: {0}")]
    Panicked(String),
}

impl From<PrismError> for SimulationError {
    fn from(error: PrismError) -> Self {
        match error {
            PrismError::ResourceLimit(limit) => {
                let unit = limit.resource.to_string();
                Self::TooLarge { operation: limit.operation, required: limit.required, limit: limit.limit, unit }
            }
            other => Self::Rejected(other),
        }
    }
}

/// Work that is done in steps. All methods are collective: every replica must call them in the same order.
trait Work {
    /// Returns the number of steps.
    fn steps(&self) -> u64;
    /// Returns the completed fraction after `steps` steps.
    fn fraction_done(&self, steps: u64) -> f64;
    /// Initializes the state, or restores a checkpoint written by [`Self::save`].
    fn start(&mut self, saved: Option<&mut dyn Read>) -> Result<(), SimulationError>;
    fn step(&mut self, step: u64) -> Result<(), SimulationError>;
    fn save(&mut self, file: &mut dyn Write) -> io::Result<()>;
    fn finish(&mut self) -> Result<Results, SimulationError>;
}

/// Simulates a task in this process, without checkpoints and without its time limit.
///
/// # Errors
/// See [`SimulationError`].
pub fn simulate(task: &Task) -> Result<Outcome, SimulationError> {
    run(task, &Arc::new(Links::single_replica()), None, &mut |_| {})
}

/// Takes part in a simulation, from the newest checkpoint in the replicas' directories.
pub(crate) fn run(
    task: &Task,
    links: &Arc<Links>,
    directory: Option<&Path>,
    report: &mut dyn FnMut(&Progress),
) -> Result<Outcome, SimulationError> {
    catch_unwind(AssertUnwindSafe(|| run_steps(task, links, directory, report))).unwrap_or_else(|panic| {
        Err(match panic.downcast::<io::Error>() {
            Ok(error) => SimulationError::Interrupted(*error),
            Err(other) => {
                let text = other.downcast_ref::<&str>().copied().or(other.downcast_ref::<String>().map(String::as_str));
                SimulationError::Panicked(text.unwrap_or("no reason reported").to_owned())
            }
        })
    })
}

fn run_steps(
    task: &Task,
    links: &Arc<Links>,
    directory: Option<&Path>,
    report: &mut dyn FnMut(&Progress),
) -> Result<Outcome, SimulationError> {
    let Task { program, settings, method } = task;
    let mut work: Box<dyn Work> = match program.compile()? {
        Compiled::Circuit(circuit) if task.has_one_vector() => Box::new(FinalVector::new(task, circuit, links)),
        compiled => Box::new(Shots::new(task, compiled, links)),
    };
    let identity = || blake3::hash(&serde_json::to_vec(task).unwrap_or_default());
    let checkpoints = directory.map(|directory| Checkpoints::new(directory, identity(), links));
    let mut restored = checkpoints.as_ref().map(Checkpoints::restore).transpose()?.flatten();
    let first = restored.as_ref().map_or(0, |(step, _)| *step);
    let resumed = restored.is_some().then(|| work.fraction_done(first));
    let mut progress = Progress { done: work.fraction_done(first), saved: resumed, resumed, ..Progress::default() };
    report(&progress);
    let start = Instant::now();
    let mut last_saved = Instant::now();
    let mut exchanges = Exchanges::default();
    work.start(restored.as_mut().map(|(_, state)| state as &mut dyn Read))?;
    for step in first..work.steps() {
        exchanges.count(links, || work.step(step))?;
        progress.done = work.fraction_done(step + 1);
        let speed = (progress.done - work.fraction_done(first)) / start.elapsed().as_secs_f64();
        progress.seconds_left = Some((1.0 - progress.done) / speed).filter(|left| left.is_finite());
        // The replicas' clocks differ, so they vote.
        if let Some(checkpoints) = checkpoints.as_ref()
            && step + 1 < work.steps()
            && links.all(last_saved.elapsed() >= settings.checkpoint)?
        {
            let is_saved = checkpoints.save(step + 1, |file| work.save(file))?;
            progress.saved = is_saved.then_some(progress.done).or(progress.saved);
            progress.checkpoint_failed = !is_saved;
            last_saved = Instant::now();
        }
        report(&progress);
    }
    Ok(Outcome {
        results: exchanges.count(links, || work.finish())?,
        qubits: program.qubits,
        method: *method,
        replicas: links.size(),
        seed: settings.seed,
        shots: settings.shots,
        registers: program.registers.iter().rev().map(|register| register.name.clone()).collect(),
        seconds: start.elapsed().as_secs_f64(),
        exchange_seconds: exchanges.time.as_secs_f64(),
        exchange_bytes: exchanges.bytes,
        resumed,
    })
}

/// Returns the library's limits for a task on `replicas` replicas.
fn limits(task: &Task, replicas: usize) -> Limits {
    let bytes = task.state_memory(task.program.qubits, replicas as u32);
    Limits::new().memory_budget_bytes(u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// The cost of a simulation's exchanges, without that of its checkpoints.
#[derive(Debug, Default)]
struct Exchanges {
    bytes: u64,
    time: Duration,
}

impl Exchanges {
    fn count<T>(&mut self, links: &Links, work: impl FnOnce() -> T) -> T {
        let before = links.cost();
        let result = work();
        let after = links.cost();
        self.bytes += after.0 - before.0;
        self.time += after.1 - before.1;
        result
    }
}
