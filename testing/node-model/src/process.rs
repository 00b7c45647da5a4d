use std::collections::BTreeMap;

use icefield_agent_core::{CheckKind, CheckResult};
use icefield_api::{Exit, UnitFailures};
use icefield_plan::{Incarnation, PlannedReplica, ReplicaId};
use icefield_spec::{Membership, Millis, Revision, SecretVersion, Unit};

use crate::Durations;

/// The process of a replica. The last word of its command is its version, whose ending decides what it does:
///
/// | ending | a service | a job |
/// |---|---|---|
/// | `crash` | exits soon after each start | fails |
/// | `late` | exits soon after its first three starts | |
/// | `repaired` | exits soon after each start, until somebody restarts it | |
/// | `never` | never becomes ready, like one with a secret that ends with `bad` | |
/// | `-unit-failed`, `-unit-restarting` | has such a systemd unit | |
/// | `fails`, `third`, `long` | | fails; fails until the third attempt; never ends |
#[derive(Debug, Clone)]
pub struct Process {
    /// Its revision, ports and volumes.
    pub incarnation: Incarnation,
    /// The result of its `active` check, if it has one.
    pub active: Option<bool>,
    /// True while it cannot become ready, because its store has no active member to copy from.
    pub is_joining: bool,
    /// True if one of its files has changed, which it reads only at its start.
    pub needs_reload: bool,
    /// The revision of the secrets that it has reloaded.
    pub secret_versions: Option<Revision>,
    /// The values of the secrets that it was started with.
    pub secrets: BTreeMap<SecretVersion, String>,
    pub(crate) is_job: bool,
    /// The time at which its shim kills it, if it is a singleton.
    pub(crate) fence: Option<u64>,
    pub(crate) started: u64,
    pub(crate) restarts: u32,
    pub(crate) failures: u32,
    /// The agent's last verdict.
    pub(crate) was_healthy: bool,
    pub(crate) exit: Option<Exit>,
    version: String,
    index: u32,
}

impl Process {
    pub(crate) fn new(id: &ReplicaId, planned: &PlannedReplica, unit: &Unit, incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            active: unit.active.as_ref().map(|_| false),
            is_joining: planned.lineage.is_some_and(|lineage| lineage.membership == Membership::Joining),
            needs_reload: false,
            secret_versions: None,
            secrets: BTreeMap::new(),
            is_job: unit.once,
            fence: None,
            started: 0,
            restarts: 0,
            failures: 0,
            was_healthy: false,
            exit: None,
            version: unit.run.command().last().cloned().unwrap_or_default(),
            index: id.index.get(),
        }
    }

    /// True if it runs, and its agent holds it to be healthy.
    pub const fn is_healthy(&self) -> bool {
        self.was_healthy && self.is_running()
    }

    /// True until it has exited.
    pub const fn is_running(&self) -> bool {
        self.exit.is_none()
    }

    /// True if it is the attempt of a job, and has not ended.
    pub const fn runs_once(&self) -> bool {
        self.is_job && self.is_running()
    }

    /// True if it is a singleton or a job, and its shim has not killed it by `now`.
    pub fn holds_lease(&self, now: u64) -> bool {
        self.is_running() && self.fence.is_some_and(|fence| now < fence)
    }

    /// Ends it with status 1.
    pub fn crash(&mut self, now: u64) {
        self.end(Some(1), now);
    }

    pub(crate) fn end(&mut self, code: Option<i32>, now: u64) {
        self.exit.get_or_insert(Exit { code, took: Millis::new(now.saturating_sub(self.started)) });
    }

    /// Lets it run until `now`.
    pub(crate) fn pass(&mut self, durations: Durations, now: u64) {
        let age = now.saturating_sub(self.started);
        let killed_at = self.fence.unwrap_or(u64::MAX);
        // A job that has ended before its lease keeps its result.
        if self.is_job && !self.is("long") && self.started + durations.job <= now.min(killed_at) {
            let fails = self.is("crash") || self.is("fails") || self.is("third") && self.index < 2;
            self.end(Some(i32::from(fails)), now);
        } else if killed_at <= now {
            self.end(None, now);
        } else if !self.is_job && self.crashes() && age >= durations.warm_up * 2 / 3 {
            self.crash(now);
        }
    }

    pub(crate) fn check(&self, kind: CheckKind, durations: Durations, now: u64) -> CheckResult {
        let is_broken = self.is("never") || self.secrets.values().any(|value| value.ends_with("bad"));
        let passes = match kind {
            CheckKind::Readiness => now >= self.started + durations.warm_up && !is_broken && !self.is_joining,
            CheckKind::Liveness => true,
            CheckKind::Active => self.active == Some(true),
        };
        if passes { CheckResult::Passed } else { CheckResult::Failed("connection refused".into()) }
    }

    pub(crate) fn unit_failures(&self) -> Option<Box<UnitFailures>> {
        let (_, state) = self.version.split_once("-unit-")?;
        let units = |wanted| if state == wanted { "dump.service" } else { "" }.into();
        Some(Box::new(UnitFailures { failed: units("failed"), restarting: units("restarting") }))
    }

    fn crashes(&self) -> bool {
        self.is("crash")
            || self.is("late") && self.restarts < 3
            || self.is("patient") && self.restarts < 6
            || self.is("repaired") && self.incarnation.restart == 0
    }

    fn is(&self, ending: &str) -> bool {
        self.version.ends_with(ending)
    }
}
