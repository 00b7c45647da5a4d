//! The command that tells a cloud where a floating IP is.
//!
//! The holder repeats it even after a success: during a partition, another node may have claimed the address unnoticed.

use std::collections::BTreeMap;
use std::io::{self};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_backoff::Backoff;
use icefield_process::{Run, Running, checked};
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The pauses between runs, after a success and after a failure.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const PAUSE_AFTER_FAILURE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookConfig {
    pub(crate) command: Vec<String>,
    pub(crate) environment: BTreeMap<String, String>,
    /// The UID and GID.
    pub(crate) user: u32,
}

/// The runs of the hook since the node became the holder. Dropping it kills a running one.
#[derive(Default)]
pub(super) struct HookRunner {
    running: Option<Running>,
    next_run: Option<Instant>,
    runs: u32,
    /// The error of the last run.
    pub(super) error: Option<io::Error>,
}

impl HookRunner {
    /// Starts a run that is due, or collects the result of the current one. It does not block.
    pub(super) fn poll(&mut self, config: &HookConfig) {
        let finished = match &mut self.running {
            Some(process) => process.try_finish(),
            None if self.next_run.is_some_and(|due| Instant::now() < due) => return,
            None => start(config).and_then(|process| self.running.insert(process).try_finish()),
        };
        let Some(finished) = finished.transpose() else { return };
        // This also kills what the hook has left behind.
        self.running = None;
        self.error = finished.and_then(|output| checked("the hook", &output)).err();
        let pause = if self.error.is_some() { PAUSE_AFTER_FAILURE } else { PAUSE };
        self.next_run = Some(Instant::now() + pause.delay(self.runs));
        self.runs = self.runs.saturating_add(1);
    }
}

fn start(config: &HookConfig) -> io::Result<Running> {
    let (program, arguments) = config.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(&config.environment).current_dir("/").uid(config.user).gid(config.user);
    Run::new(&mut command, TIMEOUT).stdout(Stdio::inherit()).start()
}
