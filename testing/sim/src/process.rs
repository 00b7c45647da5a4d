use std::collections::BTreeMap;

use icefield_api::{Exit, ReplicaReport, ReplicaState};
use icefield_placement::ReplicaId;
use icefield_spec::{Millis, Revision, SecretVersion, Unit};

/// The time from a process's start until it is healthy, in milliseconds.
const WARM_UP: u64 = 250;
/// The time until a crashing version exits, in milliseconds.
const CRASH_AFTER: u64 = 150;
/// The delay between an exit and the restart, in milliseconds.
const RESTART_BACKOFF: u64 = 300;
/// The run time of a process that runs once, in milliseconds.
const RUN: u64 = 600;

/// The process of a replica. Only its version's name, its secrets and the time decide whether it becomes healthy or
/// crashes.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub(crate) revision: Revision,
    /// The number of the restart that has started it.
    pub(crate) restart: u64,
    pub(crate) is_singleton: bool,
    /// The values of its secrets, by version number.
    pub(crate) secrets: BTreeMap<SecretVersion, String>,
    /// The exit status, if it runs once and has ended.
    exit: Option<Exit>,
    is_once: bool,
    version: String,
    state: ReplicaState,
    since: u64,
    restarts: u32,
}

impl Process {
    /// Starts a process at the time `now`.
    pub(crate) fn start(
        unit: &Unit,
        secrets: BTreeMap<SecretVersion, String>,
        is_singleton: bool,
        restart: u64,
        now: u64,
    ) -> Self {
        let version = unit.run.command().last().cloned().unwrap_or_default();
        Self {
            revision: unit.revision(),
            restart,
            is_singleton,
            secrets,
            exit: None,
            is_once: unit.once,
            version,
            state: ReplicaState::Starting,
            since: now,
            restarts: 0,
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.state == ReplicaState::Healthy
    }

    /// Ends the process, as a crash or its supervisor would.
    pub(crate) fn crash(&mut self, now: u64) {
        if self.runs_once() {
            self.end(1, now);
        } else if !self.is_once {
            self.turn(ReplicaState::Failed, now);
        }
    }

    /// Ends the process because its machine lost power. Returns true if the machine's disk still has a record of it.
    pub(crate) fn outlives_power(&mut self, now: u64) -> bool {
        self.crash(now);
        self.is_once
    }

    /// True if it is a process that runs once and has not ended.
    pub(crate) fn runs_once(&self) -> bool {
        self.is_once && self.exit.is_none()
    }

    fn end(&mut self, code: i32, now: u64) {
        self.exit = Some(Exit { code: Some(code), took: Millis::new(now.saturating_sub(self.since)) });
        self.turn(if code == 0 { ReplicaState::Completed } else { ReplicaState::Failed }, now);
    }

    /// Advances the process to the time `now`. A version whose name ends with "crash" ends soon after each start. One
    /// that ends with "never", or that has a secret which ends with "bad", stays unhealthy. All others become healthy.
    /// A process only runs and restarts while `may` is true.
    pub(crate) fn pass(&mut self, may: bool, now: u64) {
        let age = now.saturating_sub(self.since);
        if self.is_once {
            match age {
                _ if !self.runs_once() => {}
                _ if !may => self.end(137, now),
                RUN.. => self.end(i32::from(self.version.ends_with("crash")), now),
                _ => {}
            }
            return;
        }
        match self.state {
            ReplicaState::Failed if may && age >= RESTART_BACKOFF => {
                self.restarts += 1;
                self.turn(ReplicaState::Starting, now);
            }
            ReplicaState::Failed => {}
            _ if !may => self.crash(now),
            ReplicaState::Starting if self.version.ends_with("crash") && age >= CRASH_AFTER => self.crash(now),
            ReplicaState::Starting if self.is_never_healthy() && age >= WARM_UP => {
                self.turn(ReplicaState::Unhealthy, now);
            }
            ReplicaState::Starting if age >= WARM_UP => self.turn(ReplicaState::Healthy, now),
            _ => {}
        }
    }

    fn is_never_healthy(&self) -> bool {
        self.version.ends_with("never") || self.secrets.values().any(|value| value.ends_with("bad"))
    }

    fn turn(&mut self, state: ReplicaState, now: u64) {
        self.state = state;
        self.since = now;
    }

    /// True if the process exists.
    pub(crate) fn is_there(&self) -> bool {
        !matches!(self.state, ReplicaState::Failed | ReplicaState::Completed)
    }

    pub(crate) fn report(&self, replica: &ReplicaId, now: u64) -> ReplicaReport {
        ReplicaReport {
            replica: replica.clone(),
            revision: self.revision,
            restart: self.restart,
            state: self.state,
            pid: Some(1 + self.restarts),
            since: Millis::new(now.saturating_sub(self.since)),
            restarts: self.restarts,
            message: (self.state == ReplicaState::Failed || self.restarts > 0).then(|| "exit status 1".into()),
            oom_kills: 0,
            crash_loop: false,
            active: None,
            oversized_volume: None,
            needs_reload: false,
            secret_versions: None,
            unit_failures: None,
            load_error: None,
            exit: self.exit,
        }
    }
}
