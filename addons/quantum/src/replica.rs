use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;

use crate::gang::{Links, Network};
use crate::simulation::{self, SimulationError};
use crate::{Gang, Outcome, RunState, Stage, Task};

/// The file in which replica 0 has the state of the run.
const STATE: &str = "state.json";

/// The directory with a replica's checkpoints.
const CHECKPOINTS: &str = "checkpoints";

/// The number of interruptions without a new checkpoint after which a run has failed.
const MAX_INTERRUPTIONS: u32 = 20;

/// One replica of a run.
#[derive(Debug)]
pub struct Replica {
    /// The circuit and settings that this replica simulates.
    pub task: Task,
    /// The replica's state directory, reused across restarts.
    pub directory: PathBuf,
    /// The gang membership; `None` for a single-replica run.
    pub gang: Option<Gang>,
}

impl Replica {
    /// Takes part in the run. Replica 0 returns when the run has ended, and has then written its final state for [`watch`]. The
    /// others never return: if replica 0 is lost before its results are read, its successor needs them again.
    ///
    /// After the time limit, the simulation's thread continues until the process ends.
    ///
    /// # Errors
    /// The port is taken, or the state cannot be written.
    pub async fn run(self) -> io::Result<()> {
        let is_first = self.gang.as_ref().is_none_or(|gang| gang.rank == 0);
        let state = Arc::new(StateFile { path: self.directory.join(STATE), is_open: Mutex::new(is_first) });
        let network = match self.gang {
            Some(gang) => Some(Network::listen(gang).await?),
            None => None,
        };
        let run = Attempts { task: Arc::new(self.task), directory: self.directory.join(CHECKPOINTS), state, network };
        if !is_first {
            loop {
                if let Err(error) = run.attempt().await.0 {
                    tracing::warn!(%error, "the simulation is interrupted");
                }
            }
        }
        let timeout = run.task.settings.timeout;
        let end = tokio::time::timeout(timeout, run.until_finished()).await.unwrap_or_else(|_| {
            RunState::Failed(format!("the simulation timed out after {} s", timeout.as_secs_f64()))
        });
        run.state.write(&end)
    }
}

impl Stage {
    /// Reads the stage of the run whose replica 0 has `directory`.
    pub fn of(directory: &Path) -> Self {
        match fs::read(directory.join(STATE)).ok().and_then(|json| serde_json::from_slice(&json).ok()) {
            None | Some(RunState::Connecting) => Self::Starting,
            Some(RunState::Running(progress)) => Self::Running(progress.done),
            Some(RunState::Done(_)) => Self::Done,
            Some(RunState::Failed(_)) => Self::Failed,
        }
    }
}

struct Attempts {
    task: Arc<Task>,
    directory: PathBuf,
    state: Arc<StateFile>,
    network: Option<Network>,
}

impl Attempts {
    async fn until_finished(&self) -> RunState {
        let mut interruptions = 0;
        let mut furthest = None;
        loop {
            let (result, saved) = self.attempt().await;
            interruptions = if saved > furthest { 1 } else { interruptions + 1 };
            furthest = if saved > furthest { saved } else { furthest };
            match result {
                Ok(outcome) => return RunState::Done(Box::new(outcome)),
                Err(SimulationError::Interrupted(error)) if interruptions < MAX_INTERRUPTIONS => {
                    tracing::warn!(%error, "simulation interrupted; resuming from the last checkpoint");
                }
                Err(SimulationError::Interrupted(error)) => {
                    return RunState::Failed(format!(
                        "interrupted {interruptions} times in a row; last error: {error}"
                    ));
                }
                Err(error) => return RunState::Failed(error.to_string()),
            }
        }
    }

    /// Connects and simulates. Returns the result, and the fraction of the work in the last checkpoint.
    async fn attempt(&self) -> (Result<Outcome, SimulationError>, Option<f64>) {
        self.state.report(&RunState::Connecting);
        let links = Arc::new(match &self.network {
            Some(network) => network.connect().await,
            None => Links::single_replica(),
        });
        let task = Arc::clone(&self.task);
        let directory = self.directory.clone();
        let state = Arc::clone(&self.state);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The runtime would wait for a blocking task of its own when it ends.
        let started = thread::Builder::new().stack_size(16 << 20).spawn(move || {
            let mut saved = None;
            let result = simulation::run(&task, &links, Some(&directory), &mut |progress| {
                saved = progress.saved;
                state.report(&RunState::Running(progress.clone()));
            });
            let _ = sender.send((result, saved));
        });
        match started {
            Ok(_) => receiver.await.unwrap_or_else(|error| (Err(io::Error::other(error).into()), None)),
            Err(error) => (Err(error.into()), None),
        }
    }
}

/// The file with the state of the run.
struct StateFile {
    path: PathBuf,
    /// False on all replicas but the first, and after a final state.
    is_open: Mutex<bool>,
}

impl StateFile {
    fn write(&self, state: &RunState) -> io::Result<()> {
        let mut is_open = self.is_open.lock();
        if !*is_open {
            return Ok(());
        }
        *is_open = !state.is_final();
        icefield_fs::write_public(&self.path, &serde_json::to_vec(state)?)
    }

    /// Writes a state that is not final. A full disk must not stop the simulation.
    fn report(&self, state: &RunState) {
        let _ = self.write(state);
    }
}

fn is_final(json: &[u8]) -> bool {
    serde_json::from_slice::<RunState>(json).is_ok_and(|state| state.is_final())
}

/// Writes the state of the run whose replica 0 has `directory` as a line of JSON, and again at each change, until it is final.
///
/// # Errors
/// The output is closed.
pub fn watch(directory: &Path, output: &mut dyn Write) -> io::Result<()> {
    let mut last = Vec::new();
    loop {
        if let Some(json) = fs::read(directory.join(STATE)).ok().filter(|json| *json != last) {
            output.write_all(&json)?;
            output.write_all(b"\n")?;
            output.flush()?;
            if is_final(&json) {
                return Ok(());
            }
            last = json;
        }
        thread::sleep(Duration::from_millis(50));
    }
}
