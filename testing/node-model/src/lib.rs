//! A node for simulations: the real agent's decisions, executed on processes that are only values.
//!
//! Times are in milliseconds of the simulation's clock.

mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use icefield_agent_core::{Action, Event, InitialState, Moment, NodeState, NodeTarget, Timings, decide};
use icefield_api::{Exit, ReplicaReport};
use icefield_plan::{Incarnation, NodeConfig, PlannedReplica, ReplicaId};
use icefield_spec::{Health, Millis, Probe, Unit};

pub use self::process::Process;

/// The durations of modelled processes.
#[derive(Debug, Clone, Copy)]
pub struct Durations {
    /// The time from the start of a service's process until it is ready.
    pub warm_up: u64,
    /// The run time of a job.
    pub job: u64,
}

/// The reason why the rest of an agent does not let a replica run.
#[derive(Debug, Clone, Copy)]
pub enum Blocker {
    /// It cannot start, for lack of this. A process that runs already goes on.
    Waiting(&'static str),
    /// It must not run, for this reason.
    Held(&'static str),
}

/// An agent and the processes that it supervises.
#[derive(Debug)]
pub struct Node {
    /// The processes, including those that have exited by themselves. A test may remove one, which is like killing it.
    pub processes: BTreeMap<ReplicaId, Process>,
    state: NodeState,
    config: Option<NodeConfig>,
    /// The replicas whose exit the agent waits for.
    watched: BTreeSet<ReplicaId>,
    /// The end of the lease that this agent has got.
    lease: u64,
    durations: Durations,
}

impl Node {
    /// Creates a node without a config.
    pub fn new(durations: Durations) -> Self {
        let state = NodeState::new(Timings::default());
        Self { processes: BTreeMap::new(), state, config: None, watched: BTreeSet::new(), lease: 0, durations }
    }

    /// Makes `config` the one that the next decisions follow.
    pub fn set_config(&mut self, mut config: NodeConfig) {
        // Without a check, an agent calls every process healthy. So each gets one, as if from the `HEALTHCHECK` of its image.
        for planned in
            config.units.values_mut().filter(|planned| !planned.unit.once && planned.unit.readiness().is_none())
        {
            // The member of a store may wait long for another to copy from.
            let grace = if planned.unit.store.is_some() { 3_600_000 } else { self.durations.warm_up };
            let probe = Probe::Exec { command: vec!["is-ready".into()] };
            let health = Health { interval: Millis::new(50), grace: Millis::new(grace), ..Health::new(probe) };
            Arc::make_mut(&mut planned.unit).health = Some(health);
        }
        for planned in config.units.values_mut().filter(|planned| planned.unit.active.is_some()) {
            Arc::make_mut(&mut planned.unit).active.iter_mut().for_each(|check| check.interval = Millis::new(50));
        }
        self.config = Some(config);
    }

    /// Lets the processes run until `now`. That needs no agent.
    pub fn pass(&mut self, now: u64) {
        self.processes.values_mut().for_each(|process| process.pass(self.durations, now));
    }

    /// Extends the lease of singletons, also in the shims of those that run.
    pub fn extend_lease(&mut self, until: u64, now: u64) {
        self.pass(now);
        self.lease = self.lease.max(until);
        self.state.extend_lease(Duration::from_millis(until.saturating_sub(now)), moment(now));
        for fence in self.processes.values_mut().filter_map(|process| process.fence.as_mut()) {
            *fence = until.max(*fence);
        }
    }

    /// Lets the agent decide and act until nothing more is due. Returns the replicas that it has started.
    pub fn reconcile(
        &mut self,
        blocker: impl Fn(&ReplicaId, &PlannedReplica, &Unit) -> Option<Blocker>,
        now: u64,
    ) -> Vec<ReplicaId> {
        self.pass(now);
        self.notice_changes(now);
        let mut waiting = BTreeMap::new();
        let mut held = BTreeMap::new();
        for (config, (id, planned)) in
            self.config.iter().flat_map(|config| std::iter::repeat(config).zip(&config.replicas))
        {
            match blocker(id, planned, &config.units[&planned.revision].unit) {
                Some(Blocker::Waiting(reason)) => waiting.insert(id.clone(), format!("waiting for {reason}")),
                Some(Blocker::Held(reason)) => held.insert(id.clone(), reason.to_owned()),
                None => None,
            };
        }
        self.state.set_waiting(waiting);
        self.state.set_held(held);
        let mut started = Vec::new();
        loop {
            let target = self.config.as_ref().map_or(NodeTarget::Unknown, NodeTarget::Plan);
            let (actions, _) = decide(target, &mut self.state, moment(now));
            if actions.is_empty() {
                break;
            }
            for action in actions {
                if let Action::Start { id, .. } = &action {
                    started.push(id.clone());
                }
                self.execute(action, now);
            }
        }
        for (id, process) in &mut self.processes {
            process.was_healthy = self.state.is_healthy(id);
        }
        // The real agent builds a report after each decision, which is when it notes the time of a transition.
        self.state.report(moment(now));
        started
    }

    fn notice_changes(&mut self, now: u64) {
        for id in std::mem::take(&mut self.watched) {
            let process = self.processes.get(&id);
            if process.is_some_and(|process| process.needs_reload) {
                self.state.request_reload(&id);
            }
            if let Some(exit) = process.map_or(Some(KILLED), |process| process.exit) {
                self.state.on_event(&id, Event::Exited { exit_reason: describe(exit), exit }, moment(now));
            } else {
                self.watched.insert(id);
            }
        }
    }

    fn execute(&mut self, action: Action, now: u64) {
        let (id, event) = match action {
            Action::Start { id, incarnation } => {
                let pid = self.start(&id, incarnation, now);
                (id, Event::Started { pid })
            }
            Action::Stop { id } | Action::Kill { id } => {
                self.processes.remove(&id);
                self.watched.remove(&id);
                (id, Event::Exited { exit_reason: describe(KILLED), exit: KILLED })
            }
            Action::Probe { id, kind, health, .. } => {
                let result = self.processes[&id].check(kind, self.durations, now);
                (id, Event::Checked { kind, result, health })
            }
            Action::Remove { id } => {
                self.processes.remove(&id);
                return;
            }
        };
        self.state.on_event(&id, event, moment(now));
    }

    /// Starts a process, and returns its PID.
    fn start(&mut self, id: &ReplicaId, incarnation: Incarnation, now: u64) -> u32 {
        let config = self.config.as_ref().expect("an agent starts nothing without a config");
        let planned = &config.replicas[id];
        let unit = &config.units[&planned.revision].unit;
        // A test's changes to a process, such as its role, outlast a crash.
        let before = self.processes.remove(id).filter(|before| before.incarnation == incarnation);
        assert!(before.as_ref().is_none_or(|before| !before.is_running()), "{id} is started twice");
        let mut process = before.unwrap_or_else(|| Process::new(id, planned, unit, incarnation));
        process.fence = unit.is_singleton().then_some(self.lease);
        process.started = now;
        process.restarts = self.state.restarts(id);
        process.failures = self.state.failures(id);
        process.needs_reload = false;
        process.exit = None;
        self.watched.insert(id.clone());
        self.processes.entry(id.clone()).or_insert(process).restarts + 1
    }

    /// Replaces the agent by a new one, which adopts the processes.
    pub fn restart_agent(&mut self, now: u64) {
        self.pass(now);
        self.state = NodeState::new(Timings::default());
        self.lease = 0;
        self.watched.clear();
        for (id, process) in &self.processes {
            let Process { incarnation, restarts, failures, was_healthy, is_job: once, .. } = process.clone();
            let found = match process.exit {
                Some(exit) => {
                    InitialState::Exited { incarnation, restarts, failures, exit_reason: describe(exit), exit, once }
                }
                None => {
                    self.watched.insert(id.clone());
                    let ran_for = moment(now.saturating_sub(process.started));
                    let grace = Unit::default_stop_grace();
                    let drain = Millis::default();
                    let pid = restarts + 1;
                    InitialState::Running {
                        incarnation,
                        grace,
                        drain,
                        restarts,
                        failures,
                        pid,
                        ran_for,
                        was_healthy,
                        once,
                    }
                }
            };
            self.state.adopt(id.clone(), found, moment(now));
        }
    }

    /// Ends all processes and the agent. Only the records of jobs survive.
    pub fn lose_power(&mut self, now: u64) {
        self.processes.retain(|_, process| process.is_job);
        self.processes.values_mut().for_each(|process| process.end(None, now));
        self.restart_agent(now);
    }

    /// Returns what the agent reports of its replicas.
    pub fn reports(&mut self, now: u64) -> Vec<ReplicaReport> {
        let complete = |(since, report): (Moment, ReplicaReport)| {
            let process = self.processes.get(&report.replica);
            ReplicaReport {
                since: moment(now).saturating_sub(since).into(),
                secret_versions: process.and_then(|process| process.secret_versions),
                unit_failures: process.and_then(Process::unit_failures),
                ..report
            }
        };
        self.state.report(moment(now)).into_iter().map(complete).collect()
    }
}

const KILLED: Exit = Exit { code: None, took: Millis::new(0) };

const fn moment(millis: u64) -> Moment {
    Duration::from_millis(millis)
}

fn describe(exit: Exit) -> String {
    exit.code.map_or_else(|| "killed".to_owned(), |code| format!("exit status {code}"))
}
