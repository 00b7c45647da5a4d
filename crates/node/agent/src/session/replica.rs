use std::ffi::OsString;

use icefield_plan::ReplicaId;
use icefield_runtime::data::{DataDir, ReplicaDir, record};
use icefield_runtime::launch::{DEFERRED_ENV_PREFIX, LaunchSpec, ProcessRecord, read_spec};
use icefield_runtime::process::Process;
use tokio::process::Command;

/// A replica that runs on this node.
#[derive(Debug)]
pub(crate) struct RunningReplica {
    pub(crate) dirs: ReplicaDir,
    /// The launch spec of its run, including the user for `exec` commands.
    pub(crate) spec: LaunchSpec,
    pub(crate) process: Process,
}

/// An error while opening a session.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("{0} is not running; see `icefield status`")]
    NotRunning(ReplicaId),
    #[error("no command given")]
    NoCommand,
    #[error(
        "{replica} has no TCP port {port}{}",
        if known.is_empty() { String::new() } else { format!("; it has {known}") }
    )]
    NoPort { replica: ReplicaId, port: String, known: String },
    #[error("cannot start the command: {0}")]
    NotStarted(#[from] std::io::Error),
}

impl RunningReplica {
    /// Finds a replica by the records in its directory.
    pub(crate) fn find(dirs: &DataDir, id: ReplicaId) -> Result<Self, SessionError> {
        let dirs = dirs.replica(&id);
        let record = record::read_or_warn::<ProcessRecord>(&dirs.process());
        // Some replicas consist only of units that wait for an event, and have no process.
        let process = record.map(|record| record.process).filter(Process::is_alive);
        match (process, read_spec(&dirs)) {
            (Some(process), Ok(spec)) => Ok(Self { dirs, spec, process }),
            _ => Err(SessionError::NotRunning(id)),
        }
    }

    /// Returns the command line that runs the subcommand `role` of `shim` in the replica, supervised by `shim session`.
    pub(crate) fn command(&self, shim: &[OsString], role: &str, arguments: &[String]) -> Command {
        let directory = self.dirs.root();
        let deferred = |(name, value)| (format!("{DEFERRED_ENV_PREFIX}{name}"), value);
        let mut command = Command::new(&shim[0]);
        command.args(&shim[1..]).arg("session").arg(directory).arg(std::process::id().to_string());
        command.args(shim).arg(role).arg(directory).args(arguments);
        command.env_clear().envs(self.environment().into_iter().map(deferred));
        command.current_dir(&self.spec.program.directory).process_group(0);
        command
    }

    /// Returns the environment for an `exec` command. Secret variables are read from the replica's process, because no file holds them.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        // A sandbox has its variables already.
        if self.spec.sandbox.is_some() {
            return Vec::new();
        }
        let secret = self.spec.secret.as_ref().map(|secret| self.process.variables(&secret.names)).unwrap_or_default();
        let plain = self.spec.program.environment.iter().map(|(name, value)| (name.clone(), value.clone()));
        plain.chain(secret).collect()
    }
}
