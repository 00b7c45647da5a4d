//! The status without its rows of replicas, maintained incrementally for metrics, alerts and the dashboard.
//!
//! An update computes only the services and nodes whose inputs have changed, and the *unsettled* ones: those with anything to explain.
//! An explanation can depend on almost any part of the state, and on time, while the inputs of a settled one are few.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{Condition, NodeStatus, ReplicaReport, ReplicaState, ServiceStatus};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ServiceName, Spec};

use super::base::bases;
use super::conditions::{StatusParts, conditions, service_conditions};
use super::job_status::job_statuses;
use super::node_status::{listed_node, node_names};
use super::orphan_replicas::orphans_on;
use super::service_status::{orphan_row, replicas_on, service_status};
use crate::observe::{Observations, shows_alike};
use crate::reconcile::DesiredReplicas;
use crate::state::declares_same_nodes;
use crate::{State, changed_keys};

/// The services and nodes of [`super::status()`], without anything whose size depends on the number of replicas.
///
/// An update has two steps. [`Self::begin`] needs only the state. [`Self::advance`] does a bounded part of the rest with each call,
/// so that its caller can release the observations in between. An overview is valid for one leader's observations.
#[derive(Debug, Default)]
pub struct Overview {
    /// The inputs of the last update.
    state: Arc<State>,
    report_count: u64,
    wanted: DesiredReplicas,
    services: BTreeMap<ServiceName, ServiceOverview>,
    /// Sorted by name.
    nodes: Vec<NodeStatus>,
    node_replicas: BTreeMap<Name, NodeReplicaSummary>,
    /// The replicas that nodes run although they are not placed there.
    orphans: BTreeMap<ServiceName, BTreeSet<(Name, ReplicaId)>>,
    /// The nodes whose health was in doubt at the last update.
    unsettled_nodes: BTreeSet<Name>,
    outdated: OutdatedParts,
}

/// A service in an [`Overview`].
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceOverview {
    /// Its status, without `replicas` and `size`.
    pub status: ServiceStatus,
    /// The sum of its replicas' restarts.
    pub restarts: u32,
    /// The first message of a replica that is not healthy.
    pub problem: Option<String>,
    conditions: Vec<Condition>,
    is_settled: bool,
}

#[derive(Debug, Default)]
struct NodeReplicaSummary {
    /// The number of the node's replicas in each state, sorted by state.
    counts: Vec<(ReplicaState, u32)>,
    /// The reports that the overview reflects; `None` before the node's first.
    reports: Option<Arc<BTreeMap<ReplicaId, ReplicaReport>>>,
    orphans: Vec<ReplicaId>,
}

/// The rest of the current update.
#[derive(Debug, Default)]
struct OutdatedParts {
    /// True if the observations were not compared yet.
    observations: bool,
    nodes: BTreeSet<Name>,
    services: BTreeSet<ServiceName>,
    /// The nodes that are listed for the first time. They are merged in at the end, since each insertion would shift all others.
    new_nodes: Vec<NodeStatus>,
}

impl Overview {
    /// The number of replicas and nodes after which [`Self::advance`] returns.
    const BATCH_SIZE: usize = 5_000;

    /// Begins an update to `state`.
    pub fn begin(&mut self, state: Arc<State>) {
        let before = std::mem::replace(&mut self.state, Arc::clone(&state));
        self.outdated.observations = true;
        self.outdated
            .services
            .extend(self.services.iter().filter(|(_, own)| !own.is_settled).map(|(name, _)| name.clone()));
        if before.version == state.version {
            return;
        }
        self.compare_specs(&before, &state);
        self.compare_services(&before, &state);
        self.compare_nodes(&before, &state);
        if before.basis != state.basis || !before.trust.enrolled.ptr_eq(&state.trust.enrolled) {
            let wanted = std::mem::replace(&mut self.wanted, DesiredReplicas::new(&state));
            self.outdated.services.extend(wanted.changed_daemons(&self.wanted).cloned());
        }
    }

    fn compare_specs(&mut self, before: &State, state: &State) {
        let [old, new] = [before, state].map(|state| state.spec.as_deref());
        if old.map(std::ptr::from_ref) == new.map(std::ptr::from_ref) {
            return;
        }
        if !old.zip(new).is_some_and(|(old, new)| declares_same_nodes(old, new)) {
            self.outdated.nodes.extend(node_names(state));
            self.outdated.nodes.extend(self.nodes.iter().map(|node| node.name.clone()));
        }
        let is_redeclared = |name: &&ServiceName| {
            let [old, new] = [old, new].map(|spec: Option<&Spec>| spec?.services.get(*name));
            old != new
        };
        self.outdated.services.extend(state.services.keys().filter(is_redeclared).cloned());
    }

    fn compare_services(&mut self, before: &State, state: &State) {
        let OutdatedParts { nodes, services, .. } = &mut self.outdated;
        let [old, new] = [before, state].map(|state| state.placed.placement());
        for name in changed_keys(&before.services, &state.services) {
            services.insert(name.clone());
            let [was, is] =
                [before, state].map(|state| state.services.get(name).map(|own| (&own.sizes, &own.restarts)));
            if was != is {
                nodes.extend(new.service(name.as_str()).map(|(_, assignment)| assignment.node.clone()));
            }
        }
        let moved = old.services().chain(new.services()).filter(|name| !old.shares_service(new, name.as_str()));
        for name in moved.collect::<BTreeSet<_>>() {
            services.insert(name.clone());
            for (one, other) in [(old, new), (new, old)] {
                let differing = one.service(name.as_str()).filter(|(index, at)| other.at(name, *index) != Some(at));
                nodes.extend(differing.map(|(_, assignment)| assignment.node.clone()));
            }
        }
        if before.scales != state.scales {
            services.extend(
                state.services.keys().filter(|name| before.scales.get(name) != state.scales.get(name)).cloned(),
            );
        }
    }

    fn compare_nodes(&mut self, before: &State, state: &State) {
        let OutdatedParts { nodes, services, .. } = &mut self.outdated;
        for node in changed_keys(&before.nodes, &state.nodes) {
            nodes.insert(node.clone());
            let [was_lost, is_lost] = [before, state].map(|state| state.nodes.get(node).map(|record| record.lost));
            if was_lost != is_lost {
                services.extend(state.placed.on_node(node.as_str()).map(|(replica, _)| replica.service.clone()));
            }
        }
        nodes.extend(changed_keys(&before.trust.enrolled, &state.trust.enrolled).map(|machine| machine.name().clone()));
        nodes.extend(before.risks.keys().chain(state.risks.keys()).cloned());
    }

    /// Continues the update. Returns true once it is complete.
    pub fn advance(&mut self, seen: &Observations) -> bool {
        let state = Arc::clone(&self.state);
        if std::mem::take(&mut self.outdated.observations) {
            self.compare_observations(&state, seen);
        }
        let mut work = 0;
        while work < Self::BATCH_SIZE {
            // Nodes come first, because their reports outdate services.
            if let Some(node) = self.outdated.nodes.pop_first() {
                work += 1 + self.update_node(&state, seen, node);
            } else if let Some(service) = self.outdated.services.pop_first() {
                work += 1 + self.update_service(&state, seen, service);
            } else {
                if !self.outdated.new_nodes.is_empty() {
                    self.nodes.append(&mut self.outdated.new_nodes);
                    self.nodes.sort_by(|one, other| one.name.cmp(&other.name));
                }
                return true;
            }
        }
        false
    }

    fn compare_observations(&mut self, state: &State, seen: &Observations) {
        let health = seen.health();
        let unsettled = health.suspects.iter().chain(health.flapping.keys()).chain(seen.reachability.unreachable());
        let unsettled: BTreeSet<Name> = unsettled.chain(state.unreachable.keys()).cloned().collect();
        let nodes = &mut self.outdated.nodes;
        nodes.extend(seen.reported_since(self.report_count).chain(&unsettled).chain(&self.unsettled_nodes).cloned());
        nodes.extend(self.orphans.values().flatten().map(|(node, _)| node.clone()));
        self.unsettled_nodes = unsettled;
        self.report_count = seen.report_count();
    }

    /// Returns the number of the node's replicas.
    fn update_node(&mut self, state: &State, seen: &Observations, name: Name) -> usize {
        let before = self.node_replicas.remove(&name).unwrap_or_default();
        let reports = seen.node(name.as_str()).map(|observed| Arc::clone(&observed.replicas));
        let outdated = &mut self.outdated.services;
        for (one, other) in [(&before.reports, &reports), (&reports, &before.reports)] {
            let is_new = |report: &&ReplicaReport| {
                other
                    .as_ref()
                    .and_then(|other| other.get(&report.replica))
                    .is_none_or(|other| !shows_alike(report, other))
            };
            outdated
                .extend(one.iter().flat_map(|one| one.values()).filter(is_new).map(|new| new.replica.service.clone()));
        }

        for replica in before.orphans {
            outdated.insert(replica.service.clone());
            let service = replica.service.clone();
            let others = self.orphans.entry(service.clone()).or_default();
            others.remove(&(name.clone(), replica));
            if others.is_empty() {
                self.orphans.remove(&service);
            }
        }
        let mut states: Vec<ReplicaState> =
            replicas_on(state, seen, &name).into_iter().map(|(_, row)| row.state).collect();
        let mut orphans = Vec::new();
        for report in orphans_on(state, seen, &name) {
            let replica = &report.replica;
            if is_listed(state, &replica.service) {
                states.push(orphan_row(state, seen, &name, report).state);
            }
            outdated.insert(replica.service.clone());
            self.orphans.entry(replica.service.clone()).or_default().insert((name.clone(), replica.clone()));
            orphans.push(replica.clone());
        }
        states.sort_unstable();
        let counts = states.chunk_by(|one, other| one == other).map(|alike| (alike[0], alike.len() as u32)).collect();

        match (self.nodes.binary_search_by(|node| node.name.cmp(&name)), listed_node(state, seen, &name)) {
            (Ok(at), Some(node)) => self.nodes[at] = node,
            (Ok(at), None) => drop(self.nodes.remove(at)),
            (Err(_), node) => self.outdated.new_nodes.extend(node),
        }
        if reports.is_some() || !states.is_empty() {
            self.node_replicas.insert(name, NodeReplicaSummary { counts, reports, orphans });
        }
        states.len()
    }

    /// Returns the number of the service's replicas.
    fn update_service(&mut self, state: &State, seen: &Observations, name: ServiceName) -> usize {
        let orphans = self.orphans.get(&name).into_iter().flatten();
        let orphans: Vec<_> =
            orphans.filter_map(|(node, replica)| Some((node, seen.report(node.as_str(), replica)?))).collect();
        let status =
            is_listed(state, &name).then(|| service_status(state, seen, &self.wanted, &name, &orphans)).flatten();
        let Some(mut status) = status else {
            self.services.remove(&name);
            return 0;
        };
        let conditions = service_conditions(state, seen, &status);
        let replicas = std::mem::take(&mut status.replicas);
        let restarts = replicas.iter().fold(0, |sum: u32, replica| sum.saturating_add(replica.restarts));
        let unhealthy = replicas.iter().filter(|replica| replica.state != ReplicaState::Healthy);
        let problem = unhealthy.filter_map(|replica| replica.message.clone()).next();
        let is_settled = conditions.is_empty()
            && replicas.iter().all(|replica| replica.state.is_successful())
            && problem.is_none()
            && state.floating_ip(&name).is_none()
            && state
                .services
                .get(&name)
                .is_some_and(|record| record.rollout.is_over() && record.rollout.restart.is_none());
        status.size = None;
        self.services.insert(name, ServiceOverview { status, restarts, problem, conditions, is_settled });
        replicas.len()
    }

    /// Returns the state of the last update.
    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// Returns the services, sorted by name.
    pub fn services(&self) -> impl ExactSizeIterator<Item = &ServiceOverview> {
        self.services.values()
    }

    /// Returns the nodes, sorted by name.
    pub fn nodes(&self) -> &[NodeStatus] {
        &self.nodes
    }

    /// Returns the number of replicas on a node in each state.
    pub fn replica_counts(&self, node: &Name) -> BTreeMap<ReplicaState, u32> {
        self.node_replicas.get(node).into_iter().flat_map(|replicas| &replicas.counts).copied().collect()
    }

    /// Returns the conditions of the cluster, as [`super::status()`] has them.
    pub fn conditions(&self, seen: &Observations) -> Vec<Condition> {
        let state = &*self.state;
        let parts = StatusParts {
            nodes: &self.nodes,
            services: self.services().map(|service| &service.status).collect(),
            bases: &bases(state, seen),
            jobs: &job_statuses(state, Some(seen)),
        };
        conditions(state, seen, &parts, self.services().flat_map(|service| service.conditions.iter().cloned()))
    }
}

/// Returns false for a job, whose attempts the status does not list among the services.
fn is_listed(state: &State, name: &ServiceName) -> bool {
    state.services.contains_key(name) || !state.jobs.contains_key(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::RolloutStep;
    use crate::state::sample::{Sample, name, spec, time};

    // That the result equals the status is checked throughout the tests of decisions.
    #[test]
    fn an_update_computes_only_what_has_changed_or_is_unsettled() {
        let nodes = ["n1", "n2", "n3"];
        let mut sample = Sample::with(&nodes, &spec(&nodes, &[("web", "a", 2), ("db", "a", 1)]));
        let mut seen = Observations::new(time(0));
        for (replica, node) in ["web/0", "web/1", "db/0"].into_iter().zip(nodes) {
            sample.place(replica, node);
            seen.heartbeat(&name(node), heartbeat(vec![report(replica, "a", ReplicaState::Healthy, 0)]), time(1));
        }
        sample.step("a", RolloutStep::Finish);
        let mut overview = Overview::default();
        let mut update = |seen: &Observations| {
            overview.begin(Arc::new(sample.state.clone()));
            overview.compare_observations(&sample.state, seen);
            let nodes = std::mem::take(&mut overview.outdated.nodes);
            for node in &nodes {
                overview.update_node(&sample.state, seen, node.clone());
            }
            let services = overview.outdated.services.iter().map(ToString::to_string);
            let computed = Vec::from_iter(nodes.iter().map(ToString::to_string).chain(services)).join(" ");
            assert!(overview.advance(seen));
            computed
        };
        assert_eq!(update(&seen), "n1 n2 n3 db web");
        assert_eq!(update(&seen), "db", "its rollout is in progress");
        seen.heartbeat(&name("n1"), heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 900)]), time(901));
        assert_eq!(update(&seen), "n1 db");
        seen.heartbeat(&name("n1"), heartbeat(vec![report("web/0", "a", ReplicaState::Failed, 0)]), time(902));
        assert_eq!(update(&seen), "n1 db web");
    }
}
