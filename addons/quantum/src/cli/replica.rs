use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::str::FromStr;

use icefield::{CommandError, connect, daemon, open_files};
use icefield_spec::file_variable;

use super::declare::{KEY, REPLICAS};
use super::package::PROGRAM;
use crate::{Gang, Replica, RunKey, Stage, Task};

/// Takes part in a run, with the variables and the working directory that an agent gives a replica.
pub(super) fn run() -> Result<u8, CommandError> {
    daemon::log_to_stderr();
    open_files::raise_file_limit();
    let directory = std::env::current_dir()?;
    // The results wait in the directory until the run is removed. An agent would restart a replica that ends.
    while matches!(Stage::of(&directory), Stage::Done | Stage::Failed) {
        std::thread::park();
    }
    let task = task()?;
    let gang = std::env::var_os(REPLICAS).map(|_| gang()).transpose()?;
    connect::runtime()?.block_on(Replica { task, directory, gang }.run())?;
    // This frees all memory, and ends a simulation that has run out of time.
    Err(Command::new("/proc/self/exe").arg0(PROGRAM).args(std::env::args_os().skip(1)).exec().into())
}

/// Reads the task from its secret, or else from the package.
fn task() -> Result<Task, CommandError> {
    let path = match std::env::var_os(file_variable(Task::FILE)) {
        Some(secret) => PathBuf::from(secret),
        None => variable::<PathBuf>("PACKAGE")?.join(Task::FILE),
    };
    let task = std::fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?));
    task.map_err(|error| CommandError::caused_by(format!("cannot read the task in {}", path.display()), &error))
}

fn gang() -> Result<Gang, CommandError> {
    let key = std::fs::read(variable::<PathBuf>(&file_variable(KEY))?)?;
    let endpoints =
        variable::<PathBuf>("ICEFIELD_ENDPOINTS")?.join(format!("{}.json", variable::<String>("ICEFIELD_SERVICE")?));
    let rank: usize = variable("ICEFIELD_INDEX")?;
    let size: usize = variable(REPLICAS)?;
    if rank >= size || !size.is_power_of_two() {
        return Err(CommandError::new(format!("this run has {size} replicas, and cannot be scaled")));
    }
    Ok(Gang {
        rank,
        size,
        node: variable("ICEFIELD_NODE")?,
        listen: (variable("ICEFIELD_ADDRESS")?, variable(&format!("PORT_{}", Gang::PORT.to_uppercase()))?),
        endpoints,
        key: RunKey::from_pem(&key).map_err(|error| CommandError::new(error.to_string()))?,
    })
}

fn variable<T: FromStr>(name: &str) -> Result<T, CommandError> {
    let value = std::env::var(name).ok().and_then(|value| value.parse().ok());
    value.ok_or_else(|| {
        CommandError::new(format!("{name} is missing or invalid; this command must be started by an agent"))
    })
}
