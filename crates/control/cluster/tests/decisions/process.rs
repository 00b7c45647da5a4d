//! A model of a replica's process. Its behaviour depends only on its version's name and the time.

use icefield_api::{Exit, ReplicaReport, ReplicaState, UnitFailures};
use icefield_placement::ReplicaId;
use icefield_spec::{Millis, RestartPolicy, Revision, Unit};

/// The time from the start until the process is healthy, in milliseconds.
const WARM_UP: u64 = 300;
/// The time until a crashing version exits, in milliseconds.
const CRASH_AFTER: u64 = 200;
/// The delay between an exit and the restart, in milliseconds.
const RESTART_BACKOFF: u64 = 300;
/// The running time of a process that runs once, in milliseconds.
const RUN: u64 = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) revision: Revision,
    /// The number of the restart that this process was started for.
    pub(crate) restart: u64,
    version: String,
    state: ReplicaState,
    since: u64,
    restarts: u32,
    /// The result of a process that runs once, after its end.
    exit: Option<Exit>,
    once: bool,
    policy: RestartPolicy,
    index: u32,
    /// The time at which its supervisor kills it, if it is a singleton.
    pub(crate) fence: Option<u64>,
    /// The result of its `active` check, if it has one.
    pub(crate) active: Option<bool>,
    /// True while it cannot become healthy, because its store has no active member to copy from.
    pub(crate) is_joining: bool,
    pub(crate) needs_reload: bool,
    pub(crate) secret_versions: Option<Revision>,
}

impl Process {
    pub(crate) fn start(unit: &Unit, index: u32, restart: u64, fence: Option<u64>, now: u64) -> Self {
        let version = unit.run.command()[1].clone();
        let revision = unit.revision();
        let state = ReplicaState::Starting;
        Self {
            revision,
            restart,
            version,
            state,
            since: now,
            restarts: 0,
            exit: None,
            once: unit.once,
            policy: unit.restart,
            index,
            fence,
            active: unit.active.as_ref().map(|_| false),
            is_joining: false,
            needs_reload: false,
            secret_versions: None,
        }
    }

    /// Lets its supervisor kill it. Returns true if its result must still be reported, because it runs once.
    pub(crate) fn is_killed(&mut self, now: u64) -> bool {
        if self.runs_once() {
            self.exit = Some(Exit { code: None, took: Millis::default() });
            self.turn(ReplicaState::Failed, now);
        }
        self.once
    }

    /// Returns true if it runs once and has not ended yet.
    pub(crate) fn runs_once(&self) -> bool {
        self.once && self.exit.is_none()
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.state == ReplicaState::Healthy
    }

    /// Crashes the process.
    pub(crate) fn crash(&mut self, now: u64) {
        self.turn(ReplicaState::Failed, now);
    }

    /// Advances it to `now`: "…crash" ends soon after each start, "…late" after the first three, "…repaired" until somebody
    /// restarts it, "…never" stays unhealthy, all others become healthy.
    pub(crate) fn pass(&mut self, now: u64) {
        let age = now - self.since;
        if self.once {
            return self.pass_once(age, now);
        }
        match self.state {
            ReplicaState::Failed if age >= RESTART_BACKOFF && !self.policy.is_exhausted(self.restarts) => {
                self.restarts += 1;
                self.turn(ReplicaState::Starting, now);
            }
            ReplicaState::Starting if self.crashes() && age >= CRASH_AFTER => self.crash(now),
            ReplicaState::Starting if self.version.ends_with("never") && age >= WARM_UP => {
                self.turn(ReplicaState::Unhealthy, now);
            }
            ReplicaState::Starting if age >= WARM_UP && !self.is_joining => self.turn(ReplicaState::Healthy, now),
            _ => {}
        }
    }

    fn crashes(&self) -> bool {
        self.version.ends_with("crash")
            || self.version.ends_with("late") && self.restarts < 3
            || self.version.ends_with("repaired") && self.restart == 0
    }

    /// Advances a process that runs once. It ends after a second: "…fails" with status 1, "…third" with status 1 until
    /// the third attempt, all others with 0. "…long" never ends.
    fn pass_once(&mut self, age: u64, now: u64) {
        if self.exit.is_some() || age < RUN || self.version.ends_with("long") {
            return;
        }
        let fails = self.version.ends_with("fails") || self.version.ends_with("third") && self.index < 2;
        self.exit = Some(Exit { code: Some(i32::from(fails)), took: Millis::new(age) });
        self.turn(if fails { ReplicaState::Failed } else { ReplicaState::Completed }, now);
    }

    fn turn(&mut self, state: ReplicaState, now: u64) {
        self.state = state;
        self.since = now;
    }

    pub(crate) fn report(&self, replica: &ReplicaId, now: u64) -> ReplicaReport {
        ReplicaReport {
            replica: replica.clone(),
            revision: self.revision,
            restart: self.restart,
            state: self.state,
            pid: Some(1 + self.restarts),
            since: Millis::new(now - self.since),
            restarts: self.restarts,
            message: (self.state == ReplicaState::Failed || self.restarts > 0).then(|| "exit status 1".into()),
            oom_kills: 0,
            crash_loop: false,
            active: self.active,
            oversized_volume: None,
            needs_reload: self.needs_reload,
            secret_versions: self.secret_versions,
            unit_failures: self.version.split_once("-unit-").map(|(_, state)| {
                let units = |wanted| if state == wanted { "dump.service" } else { "" }.into();
                Box::new(UnitFailures { failed: units("failed"), restarting: units("restarting") })
            }),
            load_error: None,
            exit: self.exit,
        }
    }
}
