use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{Capacity, RiskLevel, StateVersion};
use icefield_placement::{Assignment, Change, ChangeKind, Demand, Engine, Host, ReplicaId, Schedulability, Solution};
use icefield_plan::StandbyId;
use icefield_spec::{Bytes, FleetNode, MachineFacts, Name, ReplicaIndex, ServiceName, Size, Spec};

use super::changed_nodes::ChangedNodes;
use super::demands::Demands;
use super::desired_replicas::{DesiredReplicas, nodes_of};
use super::displaced::fitting;
use super::host::{UnjoinedNodes, host, schedulability};
use super::job_demands::JobInputs;
use super::objective::objective;
use super::shared_volumes::{place_groups, shared_pins};
use crate::State;
use crate::observe::ForeignPorts;
use crate::state::{NodeRecord, ServiceRecord, StandbyCapacity, declares_same_nodes};

/// A placement engine that is reused across reconcile passes and updated incrementally.
///
/// Its results match those of an engine built from scratch.
#[derive(Debug, Default)]
pub(super) struct IncrementalPlanner {
    engine: Engine,
    /// The state version that the engine is synced to.
    version: Option<StateVersion>,
    spec: Option<Arc<Spec>>,
    demands: Demands,
    hosts: BTreeMap<Name, NodeInputs>,
    changed_nodes: ChangedNodes,
    suspects: BTreeSet<Name>,
    foreign_ports: ForeignPorts,
    services: BTreeMap<ServiceName, ServiceInputs>,
    jobs: BTreeMap<ServiceName, JobInputs>,
    wanted: DesiredReplicas,
    /// The services and jobs whose demands [`place_groups`] has changed.
    provisional: BTreeSet<ServiceName>,
}

/// The facts of a node that placement depends on. [`ChangedNodes`] must know the source of each.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NodeInputs {
    schedulability: Schedulability,
    capacity: Capacity,
    drivers: Vec<String>,
    info: std::sync::Arc<icefield_api::NodeInfo>,
    foreign_ports: BTreeSet<u16>,
    reported: Option<MachineFacts>,
    risk: Option<RiskLevel>,
    clock_error: Option<icefield_spec::Nanos>,
    reserved: Size,
    standbys: Vec<StandbyCapacity>,
    has_server: bool,
}

/// The facts that a service's demands were made from, besides its spec and the placement.
#[derive(Debug)]
struct ServiceInputs {
    record: ServiceRecord,
    pins: BTreeMap<ReplicaIndex, Name>,
    shared_pins: Vec<Option<Name>>,
    traffic: BTreeMap<ServiceName, Bytes>,
    had_reservation: bool,
}

/// The services whose replicas were placed, moved or removed.
enum MovedServices<'a> {
    All,
    Some(BTreeSet<&'a ServiceName>),
}

impl NodeInputs {
    /// Reads a node's inputs from its record and the leader's observations. Returns `None` if it was removed, even if it is declared.
    fn of(state: &State, node: &Name, record: &NodeRecord, planner: &IncrementalPlanner) -> Option<Self> {
        if record.removed {
            return None;
        }
        let schedulability = match schedulability(state, node, record) {
            Schedulability::Ready if planner.suspects.contains(node) => Schedulability::Suspect,
            schedulability => schedulability,
        };
        let foreign_ports = planner.foreign_ports.get(node).cloned().unwrap_or_default();
        let reported = state.facts(node).cloned();
        Some(Self {
            schedulability,
            capacity: record.capacity,
            drivers: record.drivers.clone(),
            info: record.info.clone(),
            foreign_ports,
            reported,
            risk: state.avoided_risk_level(node),
            clock_error: record.clock.and_then(|_| state.clock_error(node)),
            reserved: state.reservations.on(node),
            standbys: state.standby_capacity(node).cloned().collect(),
            has_server: state.is_server(node),
        })
    }
}

impl MovedServices<'_> {
    fn has(&self, service: &ServiceName) -> bool {
        match self {
            Self::All => true,
            Self::Some(services) => services.contains(service),
        }
    }
}

impl IncrementalPlanner {
    /// Returns the changes that the placement of `state` needs, without new replicas on `suspects`, and without `foreign_ports`.
    pub(super) fn solve(&mut self, state: &State, suspects: &BTreeSet<Name>, foreign_ports: &ForeignPorts) -> Solution {
        self.suspects.clone_from(suspects);
        self.foreign_ports.clone_from(foreign_ports);
        self.sync(state);
        self.engine.solve()
    }

    /// Returns the changes that the placement of `state` would need if all replicas left `nodes` at once. The state
    /// must have been solved before.
    pub(super) fn plan_without_nodes(&mut self, state: &State, nodes: &[&Name]) -> Vec<Change> {
        let Some(spec) = state.spec.clone() else { return Vec::new() };
        let hosts: Vec<Host> = nodes
            .iter()
            .filter_map(|node| {
                let mut host = host(state, &spec.fleet_node(node.as_str())?, UnjoinedNodes::Absent)?;
                let facts = self.hosts.get(*node)?;
                host.schedulability = facts.schedulability;
                host.foreign_ports.clone_from(&facts.foreign_ports);
                Some(host)
            })
            .collect();
        for host in &hosts {
            self.engine.set_host(Host { schedulability: Schedulability::Evicting, ..host.clone() });
        }
        let changes = self.engine.solve().changes;
        for host in hosts {
            self.engine.set_host(host);
        }
        changes
    }

    /// Returns the place that `replica` would get if it were new; `None` if others would have to change too. The state must have been
    /// solved before.
    pub(super) fn place_again(&mut self, state: &State, replica: &ReplicaId) -> Option<Assignment> {
        self.engine.set_replica(replica.clone(), None);
        let changes = self.engine.solve().changes;
        self.engine.set_replica(replica.clone(), state.placed.get(replica).cloned());
        match changes.as_slice() {
            [Change { replica: placed, kind: ChangeKind::Place { to }, .. }] if placed == replica => Some(to.clone()),
            _ => None,
        }
    }

    /// Returns the node that `replica` would get with `demand`, if `users`, to which it belongs, were gone and the standby `freed` had no
    /// capacity; `None` if others would have to move. The state must have been solved before, and the engine stays as it was.
    pub(super) fn place_instead(
        &mut self,
        state: &State,
        users: &BTreeSet<ReplicaId>,
        replica: &ReplicaId,
        demand: Demand,
        freed: Option<StandbyId>,
    ) -> Option<Name> {
        let spec = state.spec.as_deref()?;
        let mut trial = state.clone();
        let keeper = freed.and_then(|id| spec.fleet_node(trial.standbys.remove(&id)?.node.as_str()));
        let sync_keeper = |planner: &mut Self, state: &State| {
            if let Some((node, record)) = keeper.as_ref().and_then(|node| Some((node, state.nodes.get(&node.name)?))) {
                planner.sync_node(state, node, NodeInputs::of(state, &node.name, record, planner));
            }
        };
        sync_keeper(self, &trial);
        let services: BTreeSet<&ServiceName> = users.iter().map(|user| &user.service).collect();
        let records = || services.iter().filter_map(|name| state.services.get_key_value(*name));
        for (name, record) in records() {
            let mut demands = self.demands.make(state, &self.wanted, name, &spec.services[name], record);
            for other in &mut demands {
                other.indexes.retain(|index| !users.contains(&ReplicaId::new(name.clone(), *index)));
                other.pins.retain(|index, _| other.indexes.contains(index));
            }
            demands.extend((*name == replica.service).then(|| demand.clone()));
            self.engine.set_service(name.clone(), demands);
        }
        users.iter().for_each(|user| self.engine.set_replica(user.clone(), None));
        let changes = self.engine.solve().changes;
        users.iter().for_each(|user| self.engine.set_replica(user.clone(), state.placed.get(user).cloned()));
        records().for_each(|(name, record)| self.set_demands(state, name, record));
        sync_keeper(self, state);
        let mut found = None;
        for change in changes {
            let ChangeKind::Place { to } = change.kind else { return None };
            found = found.or((change.replica == *replica).then_some(to.node));
        }
        found
    }

    /// Returns moves of `replicas` to nodes that have capacity for the memory that their services want. The state must have been solved
    /// before.
    pub(super) fn with_desired_memory(&mut self, state: &State, replicas: &BTreeSet<ReplicaId>) -> Vec<Change> {
        let mut replicas = replicas.clone();
        let changes = loop {
            let changes = self.place_with_desired_memory(state, &replicas);
            // A replica that finds no node stays where it is, so its capacity is not free for the others.
            let placed: BTreeSet<&ReplicaId> = changes.iter().map(|change| &change.replica).collect();
            if replicas.extract_if(.., |replica| !placed.contains(replica)).count() == 0 || replicas.is_empty() {
                break changes;
            }
        };
        // Capacity that would require evicting others does not count.
        let displaced = changes.iter().filter(|change| !replicas.contains(&change.replica));
        let crowded: BTreeSet<&Name> =
            displaced.filter_map(|change| Some(&state.placed.get(&change.replica)?.node)).collect();
        let as_move = |change: &Change| {
            let (ChangeKind::Place { to }, from) = (&change.kind, &state.placed.get(&change.replica)?.node) else {
                return None;
            };
            let kind = ChangeKind::Move { from: from.clone(), to: to.clone() };
            let reason = format!("{from} lacks the capacity for the replica's new size");
            (to.node != *from && !crowded.contains(&to.node)).then(|| Change {
                replica: change.replica.clone(),
                kind,
                reason,
            })
        };
        changes.iter().filter_map(as_move).collect()
    }

    /// Returns the changes if `replicas` were placed again with the memory that their services want. The engine stays as it was.
    fn place_with_desired_memory(&mut self, state: &State, replicas: &BTreeSet<ReplicaId>) -> Vec<Change> {
        let mut records: BTreeMap<&ServiceName, ServiceRecord> = BTreeMap::new();
        for replica in replicas {
            let Some(record) = state.services.get(&replica.service) else { continue };
            if let Some(sizes) = &mut records.entry(&replica.service).or_insert_with(|| record.clone()).sizes {
                // CPU is a soft limit, so a CPU shortage must not keep a replica from getting the memory that it needs.
                let cpu = state.size_of(replica).map_or(sizes.wanted.cpu, |present| present.cpu);
                sizes.granted.insert(replica.index, Size { cpu, ..sizes.wanted });
            }
            self.engine.set_replica(replica.clone(), None);
        }
        records.iter().for_each(|(name, record)| self.set_demands(state, name, record));
        let changes = self.engine.solve().changes;
        for (name, record) in records.keys().filter_map(|name| state.services.get_key_value(*name)) {
            self.set_demands(state, name, record);
        }
        for replica in replicas {
            self.engine.set_replica(replica.clone(), state.placed.get(replica).cloned());
        }
        changes
    }

    fn set_demands(&mut self, state: &State, name: &ServiceName, record: &ServiceRecord) {
        if let Some(service) = state.spec.as_ref().and_then(|spec| spec.services.get(name)) {
            self.engine.set_service(name.clone(), self.demands.make(state, &self.wanted, name, service, record));
        }
    }

    /// Returns true if the engine has the spec of `state`, and needs only some changes of its placement.
    pub(super) fn can_sync_incrementally(&self, state: &State) -> bool {
        let has_spec = self.spec.as_ref().map(Arc::as_ptr) == state.spec.as_ref().map(Arc::as_ptr);
        has_spec && self.version.is_some_and(|own| own >= state.basis || state.placed.changed_since(own).is_some())
    }

    /// Returns the free capacity of a node as of the last decision; see [`Engine::free_capacity`].
    pub(super) fn free_capacity_on(&mut self, node: &Name) -> Size {
        self.engine.free_capacity(node)
    }

    /// Returns the nodes that a replica could move to, as of the last decision; see [`Engine::equally_good_nodes`].
    pub(super) fn equally_good_nodes(&mut self, replica: &ReplicaId) -> Vec<Name> {
        self.engine.equally_good_nodes(replica)
    }

    /// Returns the capacity in a quota, as of the last decision; see [`Engine::remaining_quota`].
    pub(super) fn free_quota_in(&mut self, namespace: &Name) -> Option<(Name, Size)> {
        self.engine.remaining_quota(namespace)
    }

    /// Returns the desired replicas as of the last reconcile pass.
    pub(super) fn desired_replicas(&self) -> &DesiredReplicas {
        &self.wanted
    }

    /// Checks changes with [`fitting`].
    pub(super) fn fitting(&mut self, state: &State, changes: &[Change]) -> Option<Vec<Change>> {
        fitting(&mut self.engine, state.placed.placement(), changes).ok()
    }

    fn sync(&mut self, state: &State) {
        let Some(spec) = state.spec.clone() else { return };
        let before = self.spec.replace(Arc::clone(&spec));
        // Every spec that is applied is a new allocation, so the pointers are enough to compare.
        let spec_changed = !before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &spec));
        let due = self.changed_nodes.take(state, self.suspects.iter().chain(self.foreign_ports.keys()));
        if spec_changed {
            self.sync_policy(before.as_deref(), &spec);
        }
        let has_same_hosts = |before: &Spec| {
            declares_same_nodes(before, &spec) && before.bases == spec.bases && before.policy == spec.policy
        };
        let hosts_changed = if spec_changed && !before.as_deref().is_some_and(has_same_hosts) {
            self.sync_fleet(state, before.as_deref(), &spec)
        } else {
            self.sync_nodes(state, &due)
        };
        let moved = self.sync_placement(state);
        self.sync_services(state, if spec_changed { before.as_deref() } else { None }, &spec, hosts_changed, &moved);
        self.provisional = place_groups(&mut self.engine, state, self.demands, &self.wanted);
        self.version = Some(state.version);
    }

    fn sync_policy(&mut self, before: Option<&Spec>, spec: &Spec) {
        self.engine.set_objective(objective(spec));
        let gone = before.into_iter().flat_map(|before| before.namespaces.keys());
        for namespace in gone.filter(|namespace| !spec.namespaces.contains_key(*namespace)) {
            self.engine.set_quota(namespace.clone(), None);
        }
        for (namespace, quota) in &spec.namespaces {
            self.engine.set_quota(namespace.clone(), Some(quota.clone()));
        }
    }

    /// Updates the nodes after another spec was applied. Returns true if any has changed.
    fn sync_fleet(&mut self, state: &State, before: Option<&Spec>, spec: &Spec) -> bool {
        let mut changed = false;
        let gone: Vec<Name> =
            self.hosts.keys().filter(|node| spec.fleet_node(node.as_str()).is_none()).cloned().collect();
        for node in gone {
            self.engine.remove_host(&node);
            self.hosts.remove(&node);
            changed = true;
        }
        for node in spec.fleet() {
            let Some(record) = state.nodes.get(&node.name) else { continue };
            let facts = NodeInputs::of(state, &node.name, record, self);
            let same = self.hosts.get(&node.name) == facts.as_ref()
                && before.and_then(|before| before.fleet_node(node.name.as_str())).as_ref() == Some(&node);
            if !same {
                changed |= self.sync_node(state, &node, facts);
            }
        }
        changed
    }

    /// Updates those of the `due` nodes whose inputs have changed. Returns true if there are any.
    fn sync_nodes(&mut self, state: &State, due: &BTreeSet<Name>) -> bool {
        let mut changed = false;
        let Some(spec) = self.spec.clone() else { return false };
        for (name, record) in due.iter().filter_map(|name| state.nodes.get_key_value(name)) {
            let facts = NodeInputs::of(state, name, record, self);
            if self.hosts.get(name) != facts.as_ref()
                && let Some(node) = spec.fleet_node(name.as_str())
            {
                changed |= self.sync_node(state, &node, facts);
            }
        }
        changed
    }

    /// Updates a declared node; `facts` is `None` if the node is gone. Returns false if the engine did not have it
    /// anyway.
    fn sync_node(&mut self, state: &State, node: &FleetNode<'_>, facts: Option<NodeInputs>) -> bool {
        let Some((host, facts)) = host(state, node, UnjoinedNodes::Absent).zip(facts) else {
            self.engine.remove_host(&node.name);
            return self.hosts.remove(&node.name).is_some();
        };
        let foreign_ports = facts.foreign_ports.clone();
        self.engine.set_host(Host { schedulability: facts.schedulability, foreign_ports, ..host });
        self.hosts.insert(node.name.clone(), facts);
        true
    }

    fn sync_placement<'s>(&mut self, state: &'s State) -> MovedServices<'s> {
        let Some(changed) = self.version.and_then(|version| state.placed.changed_since(version)) else {
            self.engine.set_placement(state.placed.placement());
            return MovedServices::All;
        };
        let mut services = BTreeSet::new();
        for replica in changed {
            self.engine.set_replica(replica.clone(), state.placed.get(replica).cloned());
            services.insert(&replica.service);
        }
        MovedServices::Some(services)
    }

    /// Updates the jobs whose demands may have changed; see [`Self::sync_services`].
    fn sync_jobs(&mut self, state: &State, before: Option<&Spec>, spec: &Spec, all: bool) {
        let gone: Vec<ServiceName> = self.jobs.keys().filter(|name| !spec.jobs.contains_key(*name)).cloned().collect();
        for name in gone {
            // A service may have the name now. It is updated after this.
            self.engine.set_service(name.clone(), Vec::new());
            self.jobs.remove(&name);
        }
        for (name, job) in &spec.jobs {
            let Some(inputs) = JobInputs::of(state, name) else { continue };
            let redeclared = before.is_some_and(|before| before.jobs.get(name) != Some(job));
            if all || redeclared || self.provisional.contains(name) || self.jobs.get(name) != Some(&inputs) {
                self.engine.set_service(name.clone(), inputs.demands(self.demands, state, name, job));
                self.jobs.insert(name.clone(), inputs);
            }
        }
    }

    /// Updates the services whose demands may have changed; `before` is the previous spec, if another one was applied.
    fn sync_services(
        &mut self,
        state: &State,
        before: Option<&Spec>,
        spec: &Spec,
        hosts_changed: bool,
        moved: &MovedServices<'_>,
    ) {
        let demands = Demands::of(spec);
        let all = std::mem::replace(&mut self.demands, demands) != demands;
        self.sync_jobs(state, before, spec, all);
        let gone: Vec<ServiceName> =
            self.services.keys().filter(|name| !spec.services.contains_key(*name)).cloned().collect();
        for name in gone {
            self.engine.set_service(name.clone(), Vec::new());
            self.services.remove(&name);
            self.wanted.remove(&name);
        }
        for (name, service) in &spec.services {
            let Some(record) = state.services.get(name) else { continue };
            let redeclared = before.is_some_and(|before| before.services.get(name) != Some(service));
            let previous = self.services.get(name);
            let traffic = state.measured_traffic(name);
            let had_reservation = state.reservations.claimed.contains(name);
            let shared_pins = shared_pins(state, name, record);
            let fresh = all
                || self.provisional.contains(name)
                || previous.is_some_and(|previous| previous.shared_pins != shared_pins)
                || redeclared
                || previous.is_some_and(|previous| previous.had_reservation != had_reservation)
                || previous.is_none_or(|previous| previous.record != *record || previous.traffic != traffic);
            let pins = if !service.daemon {
                self.wanted.remove(name);
                state.volumes.pins(name)
            } else if fresh || hosts_changed || moved.has(name) {
                let nodes = nodes_of(&self.engine, state, name, service);
                self.wanted.set(state, name, nodes.clone());
                nodes
            } else {
                continue;
            };
            // Only during a rollout does the revision that a replica is to have depend on the one that it has.
            let rolling = !record.rollout.is_over() && moved.has(name);
            if fresh || rolling || previous.is_none_or(|previous| previous.pins != pins) {
                let made = demands.make(state, &self.wanted, name, service, record);
                self.engine.set_service(name.clone(), made);
                self.services.insert(
                    name.clone(),
                    ServiceInputs { record: record.clone(), pins, shared_pins, traffic, had_reservation },
                );
            }
        }
    }
}

#[cfg(test)]
mod tests;
