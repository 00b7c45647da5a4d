use std::sync::Arc;

use icefield_spec::{Name, PortClaim, ReplicaIndex, ServiceName};

use super::compile::compile;
use super::id::{NodeId, ReplicaKey};
use super::port_set::PortSet;
use super::service::{Binding, Service};
use super::state::State;
use crate::{Assignment, Demand, Host, Placement, Schedulability};

/// Incremental updates. Each leaves the state identical to one rebuilt from scratch.
impl State {
    /// Updates a node; `None` if it was removed.
    pub(crate) fn set_host(&mut self, name: &Name, host: Option<Arc<Host>>, current: &Placement) {
        let node = self.world.intern_node(name);
        self.grow();
        // During a mass outage, tens of thousands of nodes flap between suspect and ready, which does not affect their replicas.
        let before = self.world.node(node).host.as_deref();
        if before.zip(host.as_deref()).is_some_and(|(before, after)| differ_only_in_schedulability(before, after)) {
            self.world.set_node(node, host);
            self.update_utilization(node);
            return;
        }
        let present = host.is_some();
        // Unbind and rebind the node's replicas, so that the counts reflect the updated node.
        let there: Vec<ReplicaKey> = self.on_node(node).to_vec();
        for key in &there {
            self.remove_and_recheck(*key);
        }
        let returns = self.world.node(node).host.is_none() && present;
        self.world.set_node(node, host);
        self.reset_node(node);
        if returns {
            self.place_waiting(node, current);
            return;
        }
        for key in there {
            self.place_as_current(key, current);
        }
    }

    /// Adds the replicas that were assigned to a node before the node was known.
    fn place_waiting(&mut self, node: NodeId, current: &Placement) {
        let waiting: Vec<ReplicaKey> = self.work_queue.unplaced.iter().copied().collect();
        for key in waiting {
            let current_node =
                self.world.service(key.service).replica(key.index).and_then(|replica| replica.current_node);
            if current_node == Some(node) {
                self.place_as_current(key, current);
            }
        }
    }

    /// Updates the demands of a service; empty if it is gone.
    pub(crate) fn set_service(&mut self, name: &ServiceName, demands: Vec<Arc<Demand>>, current: &Placement) {
        let id = self.world.intern_service(name);
        self.grow();
        for index in self.world.service(id).replicas.iter().map(|replica| replica.index).collect::<Vec<_>>() {
            let key = ReplicaKey { service: id, index };
            self.remove_and_recheck(key);
            self.work_queue.unplaced.remove(&key);
            self.work_queue.outdated.remove(&key);
        }
        self.work_queue.services.extend(&self.world.services[id.at()].referenced_by);
        let service = &mut self.world.services[id.at()];
        service.replicas = Service::desired(&demands);
        service.demands = demands;
        compile(self, id);
        for index in self.world.service(id).replicas.iter().map(|replica| replica.index).collect::<Vec<_>>() {
            self.place_as_current(ReplicaKey { service: id, index }, current);
        }
        if self.world.service(id).groups.iter().any(|group| group.depends_on_others()) {
            self.work_queue.services.insert(id);
        }
    }

    /// Updates the assignment of a replica from `current`.
    pub(crate) fn set_replica(&mut self, service: &ServiceName, index: ReplicaIndex, current: &Placement) {
        let Some(service) = self.world.find_service(service) else { return };
        let key = ReplicaKey { service, index };
        if self.world.service(service).replica(index).is_some() {
            self.remove_and_recheck(key);
            self.place_as_current(key, current);
        }
    }

    /// Removes a replica, and queues the services that have affinity with it for a recheck.
    fn remove_and_recheck(&mut self, key: ReplicaKey) {
        self.unbind(key);
        let Self { world, work_queue, .. } = self;
        work_queue.services.extend(&world.service(key.service).referenced_by);
    }

    /// Returns the ports that a replica has in `current` and may keep, in the order of their names; 0 for the others.
    /// Returns `None` if it is on another node now.
    pub(super) fn current_ports(&self, key: ReplicaKey, current: &Placement) -> Option<Box<[u16]>> {
        let node = self.binding(key)?.node;
        let assignment = current.at(&self.world.service(key.service).name, key.index)?;
        if assignment.node != *self.world.name(node) {
            return None;
        }
        let group = self.world.group_of(key)?;
        Some(ports_kept(&group.demand, &group.fixed, self.ports(node), assignment))
    }

    /// Places a desired replica where `current` has it, and queues its node for the next pass if that violates a rule.
    pub(super) fn place_as_current(&mut self, key: ReplicaKey, current: &Placement) {
        self.work_queue.unplaced.remove(&key);
        self.work_queue.outdated.remove(&key);
        let assignment = current.at(&self.world.service(key.service).name, key.index);
        let current_node = assignment.map(|assignment| self.world.intern_node(&assignment.node));
        self.grow();
        if let Some(replica) = self.world.services[key.service.at()].replica_mut(key.index) {
            replica.current_node = current_node;
        }
        let (Some(assignment), Some(node)) = (assignment, current_node) else {
            self.work_queue.unplaced.insert(key);
            return;
        };
        let Some(group) = self.world.group_of(key).cloned() else { return };
        if self.world.node(node).host.is_none() || !self.can_add_without_overflow(&group, node) {
            self.work_queue.unplaced.insert(key);
            return;
        }
        if group.violates_affinity(self, node) {
            self.work_queue.services.insert(key.service);
        }
        let pin = group.demand.pins.get(&key.index);
        if pin.is_some_and(|pin| *pin != assignment.node) || group.violated_rule(self, node).is_some() {
            self.work_queue.nodes.insert(node);
            if group.violates_cross_node_rule(self, node) {
                self.work_queue.services.insert(key.service);
                self.work_queue.services.extend(group.anti_affine_services.iter().copied());
            }
        }
        let ports = ports_kept(&group.demand, &group.fixed, self.ports(node), assignment);
        let revised = assignment.revision != group.demand.revision;
        let whole = assignment.ports.len() == ports.len() && fits(&group.demand, &ports, assignment);
        if self.put_as_is(key, Binding { node, ports }) {
            self.work_queue.port_conflicts.insert(node);
            self.work_queue.outdated.insert(key);
        }
        if revised || !whole {
            self.work_queue.outdated.insert(key);
        }
    }
}

/// True if both versions of a node keep their replicas, and differ only in whether they are schedulable.
fn differ_only_in_schedulability(before: &Host, after: &Host) -> bool {
    before.schedulability.max(after.schedulability) <= Schedulability::Draining
        && *before == Host { schedulability: before.schedulability, ..after.clone() }
}

/// Returns the ports of `assignment` that `demand` may keep, in the order of their names; 0 for the others.
fn ports_kept(demand: &Demand, fixed: &[PortClaim], ports: &PortSet, assignment: &Assignment) -> Box<[u16]> {
    let mut kept: Vec<u16> = Vec::with_capacity(demand.ports.len());
    for (name, port) in &demand.ports {
        let current = assignment.ports.get(name).copied().unwrap_or(0);
        let claim = port.claim(current);
        let keeps = match port.number() {
            Some(number) => number == current,
            None => ports.is_dynamic(current) && !fixed.iter().any(|fixed| fixed.clashes(claim)),
        };
        let mut earlier = demand.ports.values().zip(&kept).filter(|(_, number)| **number != 0);
        let keeps = keeps && !earlier.any(|(port, number)| port.claim(*number).clashes(claim));
        kept.push(if keeps { current } else { 0 });
    }
    kept.into()
}

/// True if `ports` has every port that `demand` wants, each the same as in `assignment`.
fn fits(demand: &Demand, ports: &[u16], assignment: &Assignment) -> bool {
    let names = demand.ports.keys().zip(ports);
    names.into_iter().all(|(name, port)| *port != 0 && assignment.ports.get(name) == Some(port))
}

#[cfg(test)]
mod tests {
    use crate::examples::{spread, three};
    use crate::fleet::demand;

    #[test]
    fn a_valid_placement_is_loaded_without_being_checked_twice() {
        let mut web = demand(3);
        // A replica at a limit would be unbound for a second check.
        web.rules.spread = vec![spread("node", Some(1))];
        let mut fleet = three();
        fleet.add_service("web", [web]);
        fleet.put("web/0", "n1", "one", &[]).put("web/1", "n2", "one", &[]).put("web/2", "n3", "one", &[]);
        assert_eq!(fleet.engine().with_decision(|state, _, _, _| state.touched_replicas().count()), 0);
    }
}
