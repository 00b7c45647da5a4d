use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::eviction_reason::{EvictionReason, Evictions};
use super::exclusions::exclusions;
use super::id::{NodeId, ReplicaKey, ServiceId};
use super::state::State;
use crate::rules::Pin;
use crate::{
    Assignment, Change, ChangeKind, Exclusion, Host, Placement, ReplicaId, Schedulability, Solution, Unplaced,
};

/// Returns the difference between `current` and `state`, with reasons. `obsolete` are the replicas of `current` that no demand asks for.
pub(crate) fn report(
    state: &State,
    current: &Placement,
    obsolete: &BTreeSet<ReplicaId>,
    evictions: &Evictions,
) -> Solution {
    let mut report = Report { state, evictions, reasons: BTreeMap::new(), solution: Solution::default() };
    for id in obsolete {
        report.obsolete(id, current);
    }
    let mut touched: Vec<ReplicaKey> = state.touched_replicas().collect();
    touched.extend(&state.work_queue.outdated);
    touched.extend(&state.work_queue.unplaced);
    // This sort merges the long runs that are in order already.
    touched.sort();
    touched.dedup();
    for key in touched {
        let service = state.world.service(key.service);
        if service.replica(key.index).is_some() {
            report.desired(key, current.at(&service.name, key.index));
        }
    }
    let Solution { changes, unplaced } = &mut report.solution;
    changes.sort_unstable_by(|a, b| a.replica.cmp(&b.replica));
    unplaced.sort_unstable_by(|a, b| a.replica.cmp(&b.replica));
    report.solution
}

struct Report<'a> {
    state: &'a State,
    evictions: &'a Evictions,
    /// The reasons why the replicas of a group fit nowhere, by service and position of the group.
    reasons: BTreeMap<(ServiceId, u32), Arc<Vec<Exclusion>>>,
    solution: Solution,
}

impl Report<'_> {
    fn change(&mut self, replica: ReplicaId, kind: ChangeKind, reason: String) {
        self.solution.changes.push(Change { replica, kind, reason });
    }

    /// Reports the removal of a replica that is not desired.
    fn obsolete(&mut self, id: &ReplicaId, current: &Placement) {
        let Some(before) = current.get(id) else { return };
        let service = self.state.world.find_service(&id.service).map(|service| self.state.world.service(service));
        let reason = match service.filter(|service| service.is_desired()) {
            None => "the service was removed".into(),
            Some(service) => {
                let unavailable = if service.is_pinned() { self.unavailable(before) } else { None };
                let replicas = service.replicas.len();
                match unavailable {
                    Some(reason) => reason,
                    None if id.index.get() as usize >= replicas => format!("scaled down to {replicas}"),
                    None => format!("replica {} is no longer needed", id.index),
                }
            }
        };
        self.change(id.clone(), ChangeKind::Remove { from: before.node.clone() }, reason);
    }

    /// Returns the reason why no replica can stay on the node of `before`, if there is one.
    fn unavailable(&self, before: &Assignment) -> Option<String> {
        let world = &self.state.world;
        let name = &before.node;
        let node = world.find_node(name);
        let Some(node) = node.filter(|node| world.node(*node).host.is_some()) else {
            return Some(format!("node {name} no longer exists"));
        };
        match world.schedulability(node) {
            Schedulability::Lost => Some(format!("node {name} is lost")),
            Schedulability::Evicting => Some(format!("{name} is draining")),
            Schedulability::Ready
            | Schedulability::Suspect
            | Schedulability::Full
            | Schedulability::Incompatible
            | Schedulability::Cordoned
            | Schedulability::Draining => None,
        }
    }

    /// Reports the change to a desired replica, if there is any.
    fn desired(&mut self, key: ReplicaKey, before: Option<&Assignment>) {
        let id = self.state.world.replica_id(key);
        let Some(binding) = self.state.binding(key) else {
            let reasons = self.reasons_of(key);
            self.solution.unplaced.push(Unplaced { replica: id.clone(), reasons });
            if let Some(before) = before {
                let reason = format!("{}, and no other node can take it", self.eviction_reason(key, before));
                self.change(id, ChangeKind::Remove { from: before.node.clone() }, reason);
            }
            return;
        };
        let Some(to) = self.state.assignment(key, binding) else { return };
        match before {
            None => self.change(id, ChangeKind::Place { to }, "new replica".into()),
            Some(before) if before.node != to.node => {
                let reason = self.eviction_reason(key, before);
                self.change(id, ChangeKind::Move { from: before.node.clone(), to }, reason);
            }
            Some(before) if *before != to => {
                let host = self.state.world.node(binding.node).host.as_deref();
                let reason = replacement(before, &to, host);
                self.change(id, ChangeKind::Replace { to }, reason);
            }
            Some(_) => {}
        }
    }

    fn eviction_reason(&self, key: ReplicaKey, before: &Assignment) -> String {
        let world = &self.state.world;
        let node = world.find_node(&before.node);
        // If the node no longer exists, the recorded reason is about another node, which the replica was put on and had to
        // leave in this decision.
        let exists = node.is_some_and(|node| world.node(node).host.is_some());
        match self.evictions.get(&key) {
            // The preemptor may itself have been moved since, by repacking.
            Some(EvictionReason::Preempted(by)) if !self.has_arrived(*by, node) && exists => {
                EvictionReason::Repacked.describe(world)
            }
            Some(eviction_reason) if exists => eviction_reason.describe(world),
            _ => self.unavailable(before).unwrap_or_else(|| format!("{} can no longer run the replica", before.node)),
        }
    }

    /// True if a replica of `service` is new on `node`.
    fn has_arrived(&self, service: ServiceId, node: Option<NodeId>) -> bool {
        let mut replicas = self.state.world.service(service).replicas.iter();
        replicas
            .any(|replica| replica.binding.as_ref().map(|binding| binding.node) == node && replica.current_node != node)
    }

    fn reasons_of(&mut self, key: ReplicaKey) -> Arc<Vec<Exclusion>> {
        let service = self.state.world.service(key.service);
        let Some(replica) = service.replica(key.index) else { return Arc::default() };
        let group = &service.groups[replica.group as usize];
        if let Some(node) = group.demand.pins.get(&key.index) {
            let pin = Pin::new(node, &self.state.world);
            return Arc::new(exclusions(self.state, group, Some(&pin), None));
        }
        let reasons = self.reasons.entry((key.service, replica.group));
        reasons.or_insert_with(|| Arc::new(exclusions(self.state, group, None, None))).clone()
    }
}

/// Returns the reason why a replica that stays on its node must still change.
fn replacement(before: &Assignment, after: &Assignment, host: Option<&Host>) -> String {
    if before.revision != after.revision {
        return format!("revision {} → {}", before.revision.short(), after.revision.short());
    }
    let changed = after.ports.iter().find_map(|(name, port)| match before.ports.get(name) {
        Some(old) if old == port => None,
        Some(old) if host.is_some_and(|host| host.foreign_ports.contains(old)) => {
            Some(format!("port {name} {old} → {port}, because an unmanaged process uses {old}"))
        }
        Some(old) => Some(format!("port {name} {old} → {port}")),
        None => Some(format!("port {name} was added")),
    });
    changed.unwrap_or_else(|| "a port was removed".into())
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Port, ReplicaIndex};
    use insta::assert_snapshot;

    use crate::examples::{solved, spread, three, with};
    use crate::fleet::{demand, ports};

    #[test]
    fn new_replicas_go_evenly_over_zones_and_get_the_lowest_ports() {
        let mut fleet = three();
        let mut web = demand(4);
        web.ports = ports(&[("admin", Port::Fixed(20_000)), ("http", Port::Dynamic), ("rpc", Port::Dynamic)]);
        web.rules.spread = vec![spread("zone", None), spread("node", None)];
        fleet.add_service("web", [web]);
        assert_snapshot!(solved(&fleet), @"
        web/0 → n1 admin=20000 http=20001 rpc=20002: new replica
        web/1 → n3 admin=20000 http=20001 rpc=20002: new replica
        web/2 → n2 admin=20000 http=20001 rpc=20002: new replica
        web/3 nowhere:
          port 20000 excludes 3 (n1 n2 n3): make port 20000 dynamic (web/0 has it on n1), or add a node like n1
        ");
    }

    #[test]
    fn replicas_that_are_no_longer_needed_leave() {
        let mut fleet = three();
        fleet.add_service("web", [with(|web| web.indexes = vec![ReplicaIndex::new(1)])]);
        fleet.put("web/0", "n1", "one", &[]).put("web/1", "n2", "one", &[]).put("web/2", "n3", "one", &[]);
        fleet.put("old/0", "n1", "one", &[]);
        assert_snapshot!(solved(&fleet), @"
        old/0 leaves n1: the service was removed
        web/0 leaves n1: replica 0 is no longer needed
        web/2 leaves n3: scaled down to 1
        ");
    }
}
