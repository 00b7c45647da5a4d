use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use icefield_placement::{ChangeKind, Demand, Engine, Host, Placement, Unplaced};
use icefield_spec::{Name, Service, ServiceName};
use rustix::time::{ClockId, clock_gettime};

use super::fleet::InitialFleet;
use super::memory;
use super::violations::Violations;

/// An engine, together with its input and its decisions so far, which the checker needs.
///
/// Only the engine's own work is timed, not the bookkeeping here.
pub(crate) struct TimedEngine {
    engine: Engine,
    pub(crate) fleet: InitialFleet,
    placement: Placement,
    unplaced: Vec<Unplaced>,
    timings: Timings,
    violations: Violations,
}

/// The engine's work since the last call of [`TimedEngine::take_timings()`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timings {
    /// The time for telling the engine what has changed.
    pub(crate) feed: Duration,
    /// The time for deciding.
    pub(crate) solve: Duration,
    /// The CPU time for deciding.
    pub(crate) solve_cpu: Duration,
    /// The time for telling the engine that its decision was applied.
    pub(crate) accept: Duration,
    /// The number of replicas that had no node and were placed.
    pub(crate) placed: u64,
    /// The number of replicas that moved to another node.
    pub(crate) moved: u64,
    /// The number of replicas that were removed from their node.
    pub(crate) removed: u64,
    /// The process's peak memory so far, at the time when the changes were accepted.
    pub(crate) peak_memory: u64,
}

impl Timings {
    /// Returns the time from the first change until its decision was accepted.
    pub(crate) fn total(&self) -> Duration {
        self.feed + self.solve + self.accept
    }
}

impl TimedEngine {
    /// Creates an engine and gives it `fleet`. It has not decided anything yet.
    pub(crate) fn new(fleet: InitialFleet) -> Self {
        let mut timings = Timings::default();
        let hosts = fleet.hosts.clone();
        let services = fleet.services.clone();
        let quotas = fleet.quotas.clone();
        let mut engine = Engine::new();
        time(&mut timings.feed, || {
            for host in hosts.into_values() {
                engine.set_host(host);
            }
            for (name, quota) in quotas {
                engine.set_quota(name, Some(quota));
            }
            for (name, demands) in services {
                engine.set_service(name, demands);
            }
        });
        Self {
            engine,
            fleet,
            placement: Placement::default(),
            unplaced: Vec::new(),
            timings,
            violations: Violations::default(),
        }
    }

    pub(crate) fn set_host(&mut self, host: Host) {
        self.fleet.add_host(host.clone());
        time(&mut self.timings.feed, || self.engine.set_host(host));
    }

    pub(crate) fn remove_host(&mut self, name: &Name) {
        self.fleet.hosts.remove(name);
        time(&mut self.timings.feed, || self.engine.remove_host(name));
    }

    /// Sets the demands of a service; an empty list removes the service.
    pub(crate) fn set_service(&mut self, name: &ServiceName, demands: Vec<Demand>) {
        match demands.is_empty() {
            true => self.fleet.services.remove(name),
            false => self.fleet.services.insert(name.clone(), demands.clone()),
        };
        let name = name.clone();
        time(&mut self.timings.feed, || self.engine.set_service(name, demands));
    }

    /// Demands one replica on each node that the service's rules admit.
    pub(crate) fn set_daemon(&mut self, name: &ServiceName, service: &Service) {
        let mut demand = Demand::whole(service);
        demand.pins = time(&mut self.timings.feed, || self.engine.daemon_pins(name, &service.rules, &service.unit));
        demand.indexes = demand.pins.keys().copied().collect();
        self.set_service(name, vec![demand]);
    }

    /// Lets the engine decide, and tells it that the decision was applied.
    pub(crate) fn solve(&mut self) {
        let before = cpu();
        let solution = time(&mut self.timings.solve, || self.engine.solve());
        self.timings.solve_cpu += cpu().saturating_sub(before);
        time(&mut self.timings.accept, || self.engine.accept(&solution.changes));
        self.timings.peak_memory = memory::peak();
        for change in solution.changes {
            match change.kind {
                ChangeKind::Place { to } => {
                    self.timings.placed += 1;
                    self.placement.insert(change.replica, to);
                }
                ChangeKind::Move { to, .. } => {
                    self.timings.moved += 1;
                    self.placement.insert(change.replica, to);
                }
                ChangeKind::Replace { to } => {
                    self.placement.insert(change.replica, to);
                }
                ChangeKind::Remove { .. } => {
                    self.timings.removed += 1;
                    self.placement.remove(&change.replica);
                }
            }
        }
        self.unplaced = solution.unplaced;
    }

    /// Returns the timings since the last call.
    pub(crate) fn take_timings(&mut self) -> Timings {
        std::mem::take(&mut self.timings)
    }

    /// Returns the node and the ports of every placed replica.
    pub(crate) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns a hash of the placement: equal for equal placements, and hardly ever equal for others.
    pub(crate) fn fingerprint(&self) -> u64 {
        // The hashers of a `HashMap` have random seeds; this one gives the same hash in every run.
        let mut hasher = DefaultHasher::new();
        for (replica, at) in self.placement.iter() {
            (replica, &at.node, &at.ports).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the desired replicas that are not placed.
    pub(crate) fn unplaced(&self) -> &[Unplaced] {
        &self.unplaced
    }

    /// Checks the current placement. `cold` is true if every replica was placed in one go.
    pub(crate) fn check(&mut self, cold: bool) {
        self.violations.add(Violations::of(&self.fleet, &self.placement, &self.unplaced, cold));
    }

    /// Returns the violations that all checks together have found.
    pub(crate) fn violations(&self) -> &Violations {
        &self.violations
    }
}

/// Adds the time that `work` takes to `sum`.
fn time<T>(sum: &mut Duration, work: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = work();
    *sum += began.elapsed();
    done
}

/// Returns the CPU time that this process has used, on all cores together.
fn cpu() -> Duration {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(used.tv_sec.unsigned_abs(), used.tv_nsec as u32)
}
