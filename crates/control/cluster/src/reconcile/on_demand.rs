//! Scale to zero: stops idle services, and wakes them on demand.
//!
//! A service is *needed* while a gateway reports requests for it, while it rolls out or is backed up, and while a running service or job
//! `uses` it. It stays awake for its idle timeout after that, and so does everything that it uses. The timers are not replicated: a new
//! leader restarts them.
//!
//! An idle service is first *delisted*: it keeps running without endpoints, so gateways hold new requests. It stops only once they have had
//! time to report those that got through. Any demand lists it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{ReplicaState, ScaleReason};
use icefield_placement::ReplicaId;
use icefield_spec::{DemandReport, Millis, Name, ServiceName, Spec, Timestamp, Unit};

use super::backups::{BackupAgenda, busy_services};
use super::controllers::Pass;
use crate::observe::{Observations, is_healthy};
use crate::state::ReplicaChange;
use crate::{Command, State, view};

/// The maximum time for which a service or job waits for the services that it uses to wake.
pub(super) const DEPENDENCY_TIMEOUT: Millis = Millis::new(20_000);

/// The idle timers of the services that scale to zero.
#[derive(Debug, Default)]
pub(super) struct IdleTimers {
    /// The spec that `graph` was built from.
    spec: Option<Arc<Spec>>,
    graph: CallGraph,
    /// The time until which each service stays awake.
    deadlines: BTreeMap<ServiceName, Timestamp>,
    /// The time since which each needed service has waited for those that it uses.
    waiting_since: BTreeMap<ServiceName, Timestamp>,
    /// The time since which each idle service has been delisted.
    delisted_since: BTreeMap<ServiceName, Timestamp>,
    /// The replicas of sleeping services that their nodes still report as healthy. Waking now would list them as they stop.
    stopping: BTreeMap<ServiceName, Vec<(ReplicaId, Name)>>,
}

/// The services that scale to zero, and their callers.
#[derive(Debug, Default)]
struct CallGraph {
    idle_timeouts: BTreeMap<ServiceName, Millis>,
    /// The on-demand services that each service or job uses.
    uses: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The on-demand services that each gateway routes to.
    routes: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The services that a request could not wake: they have no known caller.
    always_awake: BTreeSet<ServiceName>,
}

/// Returns the command that wakes the needed services and stops the idle ones.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    pass.memory.idle_timers.advance(pass.state, pass.seen, &pass.memory.backups, pass.now)
}

impl IdleTimers {
    fn advance(
        &mut self,
        state: &State,
        seen: &Observations,
        backups: &BackupAgenda,
        now: Timestamp,
    ) -> Option<Command> {
        let spec = state.spec.as_ref()?;
        if !self.spec.as_ref().is_some_and(|known| Arc::ptr_eq(known, spec)) {
            self.load(spec, now);
        }
        if self.graph.idle_timeouts.is_empty() {
            self.delisted_since.clear();
            return None;
        }
        let backed_up = busy_services(state, backups, now);
        for name in self.graph.needed(state, seen).into_iter().chain(&backed_up) {
            if let Some(idle) = self.graph.idle_timeouts.get(name) {
                self.deadlines.insert(name.clone(), now + *idle);
            }
        }
        let unexpired = self.deadlines.iter().filter(|(_, deadline)| **deadline > now);
        let awake = self.graph.reachable(unexpired.map(|(name, _)| name).collect());
        self.waiting_since.retain(|name, _| awake.contains(name) && state.is_asleep(name));

        self.stopping.retain(|name, replicas| {
            replicas.retain(|(replica, node)| {
                state.is_available(node) && seen.report(node.as_str(), replica).is_some_and(is_healthy)
            });
            state.is_asleep(name) && !replicas.is_empty()
        });

        let mut changes = Vec::new();
        let mut idle = BTreeSet::new();
        for name in self.graph.idle_timeouts.keys().filter(|name| state.scales.get(name).is_none()) {
            let is_asleep = state.is_asleep(name);
            if !is_asleep && !awake.contains(name) {
                idle.insert(name);
            } else if is_asleep && awake.contains(name) {
                let since = *self.waiting_since.entry(name.clone()).or_insert(now);
                let may_start = !self.stopping.contains_key(name) && self.graph.may_start(state, seen, name);
                if may_start || now - since >= DEPENDENCY_TIMEOUT {
                    changes.push(ReplicaChange { service: name.clone(), from: 0, to: 1, reason: ScaleReason::Demand });
                }
            }
        }
        let since = |name: &ServiceName| (name.clone(), self.delisted_since.get(name).copied().unwrap_or(now));
        self.delisted_since = self.graph.first_to_sleep(&idle).into_iter().map(since).collect();
        changes.extend(self.stop_drained(state, seen, spec, now));
        (!changes.is_empty()).then_some(Command::Autoscale { at: now, changes })
    }

    /// Returns the services whose endpoints must be withdrawn.
    pub(super) fn delisted(&self) -> BTreeSet<ServiceName> {
        self.delisted_since.keys().cloned().collect()
    }

    /// Returns the changes that stop the delisted services for which no request can be open.
    fn stop_drained(&mut self, state: &State, seen: &Observations, spec: &Spec, now: Timestamp) -> Vec<ReplicaChange> {
        let mut changes = Vec::new();
        for (name, &since) in &self.delisted_since {
            let Some(service) = spec.services.get(name) else { continue };
            let Some(idle) = service.idle_timeout() else { continue };
            let drain = service.unit.drain.max(DemandReport::INTERVAL * 2);
            // Only a heartbeat from after the drain period shows that a gateway has no request.
            if now - since < drain + self.graph.oldest_heartbeat_age(state, seen, name, now) {
                continue;
            }
            let placed = state.placed.placement().service(name.as_str());
            let placed =
                placed.map(|(index, assignment)| (ReplicaId::new(name.clone(), index), assignment.node.clone()));
            self.stopping.insert(name.clone(), placed.collect());
            let reason = ScaleReason::Idle { idle };
            changes.push(ReplicaChange { service: name.clone(), from: service.replicas, to: 0, reason });
        }
        changes
    }

    fn load(&mut self, spec: &Arc<Spec>, now: Timestamp) {
        self.spec = Some(Arc::clone(spec));
        self.graph = CallGraph::of(spec);
        let deadline = |(name, idle): (&ServiceName, &Millis)| {
            let deadline = match self.deadlines.get(name) {
                Some(known) => (now + *idle).min(*known),
                None if spec.services.get(name).is_some_and(|service| service.replicas > 0) => now + *idle,
                None => Timestamp::EPOCH,
            };
            (name.clone(), deadline)
        };
        self.deadlines = self.graph.idle_timeouts.iter().map(deadline).collect();
    }
}

impl CallGraph {
    fn of(spec: &Spec) -> Self {
        let mut graph = Self { idle_timeouts: spec.idle_timeouts(spec.services.keys()), ..Self::default() };
        if graph.idle_timeouts.is_empty() {
            return graph;
        }
        let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
        for (name, unit) in services.chain(spec.jobs.iter().map(|(name, job)| (name, &job.unit))) {
            let used = used_on_demand(spec, name, unit);
            if !used.is_empty() {
                graph.uses.insert(name.clone(), used);
            }
        }
        for (name, gateway) in spec.gateways() {
            let routed = spec.idle_timeouts(gateway.services()).into_keys();
            graph.routes.insert(name.clone(), routed.collect());
        }
        let called: BTreeSet<&ServiceName> = graph.uses.values().chain(graph.routes.values()).flatten().collect();
        graph.always_awake.extend(graph.idle_timeouts.keys().filter(|name| !called.contains(name)).cloned());
        graph
    }

    /// Returns the services whose idle timers restart now.
    fn needed(&self, state: &State, seen: &Observations) -> BTreeSet<&ServiceName> {
        let mut needed: BTreeSet<&ServiceName> = self.always_awake.iter().collect();
        for (gateway, routed) in self.routes.iter().filter(|(_, routed)| !routed.is_empty()) {
            // The last report of a lost node still counts, because a gateway outlives its agent.
            let replicas = state.placed.placement().service(gateway.as_str());
            for node in replicas.filter_map(|(_, assignment)| seen.node(assignment.node.as_str())) {
                needed.extend(node.demand.iter().filter_map(|name| routed.get(name)));
            }
        }
        for name in self.idle_timeouts.keys() {
            let is_rolling_out = state.services.get(name).is_some_and(|record| !record.rollout.is_over());
            if is_rolling_out
                || has_unsettled_volumes(state, seen, name)
                || state.scales.get(name).is_some_and(|scale| scale.replicas > 0)
            {
                needed.insert(name);
            }
        }
        for (user, used) in self.uses.iter().filter(|(user, _)| !self.idle_timeouts.contains_key(*user)) {
            if state.placed.has_service(user.as_str()) || state.jobs.get(user).is_some_and(|job| job.run.is_some()) {
                needed.extend(used);
            }
        }
        needed
    }

    /// Returns the `pending` services with all that they use, directly or not.
    fn reachable<'a>(&'a self, mut pending: Vec<&'a ServiceName>) -> BTreeSet<&'a ServiceName> {
        let mut found = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if found.insert(name) {
                pending.extend(self.uses.get(name).into_iter().flatten());
            }
        }
        found
    }

    /// Returns the `idle` services that no other one uses, since a user may yet get a request. Services that use each other stop together.
    fn first_to_sleep<'a>(&'a self, idle: &BTreeSet<&'a ServiceName>) -> Vec<&'a ServiceName> {
        let used: BTreeSet<&ServiceName> = idle.iter().filter_map(|name| self.uses.get(*name)).flatten().collect();
        let later = self.reachable(idle.difference(&used).filter_map(|name| self.uses.get(*name)).flatten().collect());
        idle.difference(&later).copied().collect()
    }

    /// Returns the longest time since a heartbeat, among the nodes that route to `name` and are not lost.
    fn oldest_heartbeat_age(&self, state: &State, seen: &Observations, name: &ServiceName, now: Timestamp) -> Millis {
        let gateways = self.routes.iter().filter(|(_, routed)| routed.contains(name));
        gateways
            .flat_map(|(gateway, _)| state.placed.placement().service(gateway.as_str()))
            .map(|(_, assignment)| assignment.node.as_str())
            .filter(|node| state.nodes.get(*node).is_some_and(|record| !record.lost))
            .map(|node| seen.heartbeat_age(node, now))
            .max()
            .unwrap_or_default()
    }

    /// Returns true if the services that `name` uses are ready. Services that use each other start together.
    fn may_start(&self, state: &State, seen: &Observations, name: &ServiceName) -> bool {
        let used = self.uses.get(name).into_iter().flatten();
        let unready: Vec<&ServiceName> = used.filter(|used| !is_ready(state, seen, used)).collect();
        unready.is_empty() || self.reachable(unready).contains(name)
    }
}

/// Returns the other services that `user` uses, and that scale to zero.
fn used_on_demand(spec: &Spec, user: &ServiceName, unit: &Unit) -> BTreeSet<ServiceName> {
    let peers = unit.peers();
    let used = peers.iter().filter_map(|written| spec.find_service(written, user.namespace()).ok());
    spec.idle_timeouts(used.filter(|used| *used != user)).into_keys().collect()
}

fn is_ready(state: &State, seen: &Observations, service: &ServiceName) -> bool {
    !state.is_asleep(service) && !view::endpoints(state, seen, service).endpoints.is_empty()
}

/// Returns true if a service's volumes keep it awake: they are moving, or its replica may be recovering or loading a dump. Volumes of any
/// but the first replica, or the only member of a store, always do, because the service would wake without them.
fn has_unsettled_volumes(state: &State, seen: &Observations, service: &ServiceName) -> bool {
    let pins = state.volumes.pins(service);
    let Some(&last) = pins.keys().next_back() else { return false };
    !last.is_among_first(1) && (pins.len() > 1 || state.store(service).is_none())
        || state.move_of(&state.volume_owner(&ReplicaId::new(service.clone(), last))).is_some()
        || !state.is_asleep(service) && !seen.is_delisted(service) && !is_ready(state, seen, service)
}

/// Returns true if the replica's service scales to zero, and the replica is about to start or within the grace period of its start.
pub(crate) fn is_waking(state: &State, seen: &Observations, replica: &ReplicaId) -> bool {
    let service = state.spec.as_ref().and_then(|spec| spec.services.get(&replica.service));
    let Some(service) = service.filter(|service| service.idle_timeout().is_some()) else { return false };
    if service.is_asleep() {
        return state.is_asleep(&replica.service);
    }
    let Some(assignment) = state.placed.get(replica) else {
        let has_node = state.pinned_to(replica).is_none_or(|node| state.is_available(node));
        return has_node && seen.unplaced(replica).is_none();
    };
    let reported = seen.report(assignment.node.as_str(), replica).map(|report| report.state);
    let age = state.placed.decision(replica).map(|decision| seen.last_tick() - decision.at);
    !matches!(reported, Some(ReplicaState::Failed | ReplicaState::Unhealthy))
        && age.is_some_and(|age| age < service.unit.startup_grace())
}

/// Returns true if `user` uses a service that scales to zero and is not ready.
pub(super) fn uses_waking_service(state: &State, seen: &Observations, user: &ServiceName, unit: &Unit) -> bool {
    let Some(spec) = state.spec.as_deref() else { return false };
    used_on_demand(spec, user, unit).iter().any(|used| !is_ready(state, seen, used))
}

#[cfg(test)]
mod tests {
    use icefield_api::{Heartbeat, ReplicaState, RolloutState};
    use icefield_spec::{Autoscale, Backend, Gateway, Route, RouteAction};

    use super::*;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::sample::{Sample, name, spec, time};

    struct Scenario {
        sample: Sample,
        seen: Observations,
        timers: IdleTimers,
    }

    /// Returns a spec with a gateway that routes to `web`. `web` and `api` have an idle timeout of a second.
    fn declared(version: &str, uses: &[(&str, &str)]) -> Spec {
        let mut spec = spec(&["n1", "n2"], &[("web", version, 1), ("api", "a", 1), ("edge", "a", 0)]);
        for service in ["web", "api"] {
            spec.services.get_mut(service).unwrap().autoscale =
                Some(Autoscale { idle: Some(Millis::new(1_000)), ..Autoscale::new(1, 3) });
        }
        for (user, used) in uses {
            spec.services
                .get_mut(*user)
                .unwrap()
                .unit
                .uses
                .extend([used.parse::<icefield_spec::ServiceRef>().unwrap()]);
        }
        spec.services.get_mut("web").unwrap().unit.ports.insert(name("http"), icefield_spec::Port::Dynamic);
        let to = RouteAction::Forward(vec![Backend { service: name("web"), port: None, weight: 1 }]);
        let edge = spec.services.get_mut("edge").unwrap();
        edge.daemon = true;
        edge.gateway = Some(Arc::new(Gateway { routes: vec![Route::new("/*", to)], ..Gateway::default() }));
        spec
    }

    impl Scenario {
        fn new(uses: &[(&str, &str)]) -> Self {
            let mut sample = Sample::with(&["n1", "n2"], &declared("a", uses));
            sample.place("edge/0", "n1");
            for service in ["web", "api"] {
                sample.state.services.get_mut(service).unwrap().rollout.state = RolloutState::Done;
            }
            let mut scenario = Self { sample, seen: Observations::new(time(0)), timers: IdleTimers::default() };
            assert_eq!(scenario.pass(0), [1, 1]);
            scenario
        }

        fn request(&mut self, node: &str, service: &str) {
            self.seen.heartbeat(&name(node), Heartbeat { demand: vec![name(service)], ..heartbeat(vec![]) }, time(0));
        }

        /// Like [`Self::pass`], after a heartbeat without demand from the gateway's node.
        fn quiet_pass(&mut self, at: u64) -> [u32; 2] {
            self.seen.heartbeat(&name("n1"), heartbeat(vec![]), time(at));
            self.pass(at)
        }

        fn report_web(&mut self, state: ReplicaState) {
            let mut report = report("web/0", "a", state, 0);
            report.revision = self.sample.state.placed.get(&"web/0".parse().unwrap()).unwrap().revision;
            self.seen.heartbeat(&name("n2"), heartbeat(vec![report]), time(0));
        }

        fn is_web_listed(&self) -> bool {
            !view::endpoints(&self.sample.state, &self.seen, &name("web")).endpoints.is_empty()
        }

        /// Applies the due command, and returns the replica counts of `web` and `api`.
        fn pass(&mut self, at: u64) -> [u32; 2] {
            if let Some(command) =
                self.timers.advance(&self.sample.state, &self.seen, &BackupAgenda::default(), time(at))
            {
                self.sample.done(command);
            }
            self.seen.set_delisted(self.timers.delisted(), time(at));
            ["web", "api"].map(|service| self.sample.state.spec.as_ref().unwrap().services[service].replicas)
        }
    }

    #[test]
    fn only_its_gateway_wakes_a_service_and_its_dependencies_wake_first() {
        let mut scenario = Scenario::new(&[("web", "api")]);
        assert_eq!([999, 1_000, 2_999].map(|at| scenario.quiet_pass(at)), [[1, 1]; 3]);
        assert_eq!([3_000, 4_000, 6_000].map(|at| scenario.quiet_pass(at)), [[0, 1], [0, 1], [0, 0]]);
        scenario.request("n2", "web");
        scenario.request("n1", "api");
        assert_eq!(scenario.pass(7_000), [0, 0]);
        scenario.request("n1", "web");
        assert_eq!([8_000, 9_000].map(|at| scenario.pass(at)), [[0, 1]; 2]);
        scenario.sample.place("api/0", "n2");
        scenario.seen.heartbeat(&name("n2"), heartbeat(vec![report("api/0", "a", ReplicaState::Healthy, 0)]), time(0));
        assert_eq!(scenario.pass(10_000), [1, 1]);
    }

    #[test]
    fn a_replica_is_never_listed_while_it_may_stop() {
        let mut scenario = Scenario::new(&[]);
        scenario.sample.place("web/0", "n2");
        scenario.report_web(ReplicaState::Healthy);
        assert_eq!([1_000, 5_000].map(|at| scenario.pass(at)), [[1, 1]; 2], "the gateway has not reported since");
        assert!(!scenario.is_web_listed());
        scenario.request("n1", "web");
        assert_eq!(scenario.pass(6_000), [1, 1]);
        assert!(scenario.is_web_listed());

        assert_eq!([7_000, 9_000].map(|at| scenario.quiet_pass(at)), [[1, 1], [0, 1]]);
        scenario.request("n1", "web");
        assert_eq!(scenario.pass(9_001), [0, 1], "the replica's report is from before it was stopped");
        assert!(!scenario.is_web_listed());
        scenario.report_web(ReplicaState::Stopping);
        assert_eq!(scenario.pass(9_002), [1, 1]);
    }

    #[test]
    fn neither_a_broken_dependency_nor_a_cycle_prevents_waking() {
        for (uses, first) in [(&[("web", "api")][..], [0, 1]), (&[("web", "api"), ("api", "web")][..], [1, 1])] {
            let mut scenario = Scenario::new(uses);
            assert_eq!([1_000, 3_000, 4_000, 6_000].map(|at| scenario.quiet_pass(at))[3], [0, 0]);
            scenario.request("n1", "web");
            assert_eq!([7_000, 27_000].map(|at| scenario.pass(at)), [first, [1, 1]]);
        }
    }

    #[test]
    fn a_running_user_keeps_a_service_awake() {
        let mut scenario = Scenario::new(&[("edge", "web")]);
        assert_eq!([5_000, 9_000].map(|at| scenario.quiet_pass(at)), [[1, 1]; 2]);
    }

    #[test]
    fn a_new_leader_restarts_the_timers_and_wakes_nothing() {
        let mut scenario = Scenario::new(&[]);
        scenario.timers = IdleTimers::default();
        assert_eq!([5_000, 6_000, 7_999].map(|at| scenario.quiet_pass(at)), [[1, 1]; 3]);
        assert_eq!(scenario.quiet_pass(8_000), [0, 1], "nothing could wake api");
        scenario.timers = IdleTimers::default();
        assert_eq!(scenario.pass(9_000), [0, 1]);
    }

    #[test]
    fn an_apply_wakes_a_service_only_for_a_new_revision() {
        let mut scenario = Scenario::new(&[]);
        assert_eq!([1_000, 3_000].map(|at| scenario.quiet_pass(at)), [[1, 1], [0, 1]]);
        let mut other = declared("a", &[]);
        other.services.get_mut("web").unwrap().priority = 1;
        scenario.sample.apply(&other);
        assert_eq!(scenario.pass(4_000), [0, 1]);
        scenario.sample.apply(&declared("b", &[]));
        assert_eq!([5_000, 7_000, 9_000].map(|at| scenario.quiet_pass(at)), [[1, 1]; 3]);
    }
}
