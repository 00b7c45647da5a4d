//! Pauses all processes of some replicas, so that their files can be read in a consistent state.
//!
//! A helper, `shim freeze MILLISECONDS DIRECTORY…`, freezes the replicas and says so on its stdout. It thaws them when its stdin is closed
//! or its time is up, so an agent that is killed or hangs leaves nothing frozen. If the helper is killed instead, the agent or its
//! successor finds a marker in the replica's directory, and thaws the replica.

mod freezer;
mod helper;
mod processes;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::helper::freeze_main;
use self::processes::ReplicaProcesses;
use crate::data::{ReplicaDir, record};

/// The reason why replicas were not frozen throughout.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FreezeError {
    /// The time limit has passed.
    #[error("the freeze timed out")]
    TimedOut,
    /// Another attempt may succeed.
    #[error("a process started, resumed or exited during the freeze")]
    Disturbed,
    /// A system call has failed, or the helper was killed.
    #[error("cannot freeze the replica: {0}")]
    Failed(String),
}

impl From<io::Error> for FreezeError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Frozen replicas. Dropping this thaws them. All methods block.
#[derive(Debug)]
pub struct Freeze {
    helper: Child,
    results: BufReader<ChildStdout>,
    replicas: Vec<ReplicaDir>,
}

impl Freeze {
    /// Freezes `replicas` for at most `limit`. The caller must keep them from starting, and from being frozen twice.
    ///
    /// # Errors
    /// Not all processes could be frozen. None is left frozen then.
    pub fn begin(shim: &[OsString], replicas: &[ReplicaDir], limit: Duration) -> Result<Self, FreezeError> {
        let mut helper = Command::new(&shim[0])
            .args(&shim[1..])
            .args(["freeze", &limit.as_millis().to_string()])
            .args(replicas.iter().map(ReplicaDir::root))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let results = BufReader::new(helper.stdout.take().expect("stdout is piped"));
        let mut freeze = Self { helper, results, replicas: replicas.to_vec() };
        freeze.next_result()?;
        Ok(freeze)
    }

    /// Thaws the replicas.
    ///
    /// # Errors
    /// They did not stay frozen until now, so their files may have changed.
    pub fn end(mut self) -> Result<(), FreezeError> {
        self.helper.stdin = None;
        self.next_result()
    }

    fn next_result(&mut self) -> Result<(), FreezeError> {
        let mut line = String::new();
        self.results.read_line(&mut line)?;
        serde_json::from_str(&line).map_err(|_| FreezeError::Failed("the helper exited unexpectedly".into()))?
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        // Waiting closes the helper's stdin.
        let _ = self.helper.wait();
        self.replicas.iter().for_each(thaw_abandoned);
    }
}

/// Thaws a replica if a helper was killed while it had frozen it.
pub fn thaw_abandoned(replica: &ReplicaDir) {
    if replica.frozen().exists() {
        match ReplicaProcesses::find(std::slice::from_ref(replica)) {
            Ok(processes) => freezer::thaw_all(&processes),
            // The replica has no run.
            Err(FreezeError::Disturbed) => {}
            // The marker stays, so that the next agent tries again.
            Err(error) => {
                return tracing::error!(%error, "cannot thaw the replica in {}; restart it", replica.root().display());
            }
        }
        // A marker that stays only causes another thaw.
        let _ = record::delete(&replica.frozen());
    }
}
