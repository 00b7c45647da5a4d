//! Finds the violated rules of a placement, for tests and benchmarks. It shares no code with the engine's rules, so that it does not
//! repeat their errors.

mod amounts;
mod arrival;
#[expect(missing_docs, reason = "the names are those of the engine")]
pub mod fleet;
mod index;
mod node;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::{Assignment, Change, ChangeKind, Demand, Host, ReplicaId, Schedulability, Solution, Unplaced};
use icefield_spec::{Amount, Bytes, Cpu, Name, Port, PortClaim, ReplicaIndex, ServiceName};

use crate::fleet::Fleet;
use crate::index::Index;
pub use amounts::{has, kept, limit, need, resources};

/// Returns the demand that asks for `replica`; the first one if there are two.
pub fn demand_of<'a>(fleet: &'a Fleet, replica: &ReplicaId) -> Option<&'a Demand> {
    fleet.services.get(&replica.service)?.iter().find(|demand| demand.indexes.contains(&replica.index))
}

/// Returns the desired replicas of `service` that are placed.
pub fn placed<'a>(fleet: &'a Fleet, service: &'a ServiceName) -> impl Iterator<Item = (ReplicaIndex, &'a Assignment)> {
    let all = fleet.placement.service(service.as_str());
    all.filter(|(index, _)| demand_of(fleet, &ReplicaId::new(service.clone(), *index)).is_some())
}

/// Returns the value of `label` on `node`.
pub fn label_of<'a>(fleet: &'a Fleet, node: &Name, label: &str) -> Option<&'a String> {
    fleet.hosts.get(node)?.labels.get(label)
}

/// Returns every violation of a hard rule by a replica that is placed in `fleet`, whether it has just arrived or not.
pub fn violations(fleet: &Fleet) -> Vec<String> {
    let index = Index::new(fleet);
    let mut found = Vec::new();
    for (id, at) in fleet.placement.iter() {
        match (index.demand(&id), fleet.hosts.get(&at.node)) {
            (None, _) => found.push(format!("{id} is not wanted")),
            (_, None) => found.push(format!("{id}: there is no node {}", at.node)),
            (Some(demand), Some(host)) => {
                found.extend(node::violated_rules(demand, &id, at, host));
                found.extend(topology::violated_rules(&index, &id, at));
            }
        }
    }
    found.extend(node::port_conflicts(&index));
    found.extend(node::overloads(&index));
    found
}

/// Returns the violations of the rules for arriving replicas: those that are on another node in `after` than in `before`.
pub fn arrivals(before: &Fleet, after: &Fleet) -> Vec<String> {
    let index = Index::new(after);
    let arrived = index.replicas().filter(|(id, at, _)| before.placement.get(id).is_none_or(|old| old.node != at.node));
    let arrived: Vec<_> = arrived.collect();
    let mut found = arrival::over_quota(&index, &arrived);
    found.extend(arrival::skew_violations(&index, &arrived));
    found.extend(arrived.iter().flat_map(|(id, at, _)| arrival::self_affinity_violations(&index, id, &at.node)));
    found
}

/// Returns all errors in a scheduler's result: the placement of `fleet`, and the replicas that it reports as `unplaced`. `is_cold` is true
/// if all replicas have just arrived. Quotas must hold either way.
pub fn audit(fleet: &Fleet, unplaced: &[Unplaced], is_cold: bool) -> Vec<String> {
    let index = Index::new(fleet);
    let mut found = violations(fleet);
    if is_cold {
        found.extend(arrivals(&Fleet::default(), fleet));
        found.extend(
            index.replicas().flat_map(|(id, at, demand)| arrival::cold_start_violations(&index, &id, &at.node, demand)),
        );
    } else {
        found.extend(arrival::over_quota(&index, &Vec::from_iter(index.replicas())));
    }
    let mut missing: BTreeSet<ReplicaId> = index.wanted().filter(|id| fleet.placement.get(id).is_none()).collect();
    for Unplaced { replica, reasons } in unplaced {
        if !missing.remove(replica) {
            found.push(format!("{replica} is wrongly reported as unschedulable"));
        }
        if reasons.is_empty() {
            found.push(format!("{replica} is reported as unschedulable without a reason"));
        }
    }
    found.extend(missing.iter().map(|id| format!("{id} is neither placed nor reported as unschedulable")));
    found
}

/// True if a replica is preempted.
pub fn is_preempted(change: &Change) -> bool {
    change.reason.starts_with("preempted by ")
}

/// True if a replica that could stay is moved to free capacity for another one.
pub fn is_repacked(change: &Change) -> bool {
    change.reason == "moved to free capacity for other replicas"
}

/// True if `node` could take `replica` as a new one without a violation that is not there already.
pub fn takes(fleet: &Fleet, replica: &ReplicaId, node: &Name) -> bool {
    let ready = fleet.hosts.get(node).is_some_and(|host| host.schedulability == Schedulability::Ready);
    let with = if ready { fits(fleet, replica, node) } else { None };
    with.is_some_and(|with| arrivals(fleet, &with).is_empty())
}

/// True if `node` could keep `replica` without a violation that is not there already.
pub fn keeps(fleet: &Fleet, replica: &ReplicaId, node: &Name) -> bool {
    fits(fleet, replica, node).is_some()
}

/// Returns the fleet with `replica` on `node`, if that causes no new violation.
fn fits(fleet: &Fleet, replica: &ReplicaId, node: &Name) -> Option<Fleet> {
    let host = fleet.hosts.get(node)?;
    let demand = demand_of(fleet, replica)?;
    let ports = free_ports(fleet, demand, host)?;
    let at = Assignment { node: node.clone(), revision: demand.revision, ports: ports.into() };
    if !node::violated_rules(demand, replica, &at, host).is_empty() {
        return None;
    }
    let mut with = fleet.clone();
    with.placement.insert(replica.clone(), at);
    let before = violations(fleet);
    violations(&with).iter().all(|found| before.contains(found)).then_some(with)
}

/// Returns ports for one more replica of `demand` on `host`, if there are enough.
pub fn free_ports(fleet: &Fleet, demand: &Demand, host: &Host) -> Option<BTreeMap<Name, u16>> {
    let mut dynamic = (host.ports.first()..=host.ports.last()).filter(|port| !host.foreign_ports.contains(port));
    let mut used: Vec<PortClaim> = Vec::new();
    for (id, at) in fleet.placement.iter().filter(|(_, at)| at.node == host.name) {
        let declared = |name| demand_of(fleet, &id)?.ports.get(name);
        used.extend(at.ports.iter().map(|(name, port)| declared(name).copied().unwrap_or(Port::Dynamic).claim(*port)));
    }
    let mut ports = BTreeMap::new();
    for (name, kind) in &demand.ports {
        if let Some(fixed) = kind.fixed_claim() {
            if used.iter().any(|used| used.clashes(fixed)) {
                return None;
            }
            used.push(fixed);
            ports.insert(name.clone(), fixed.number);
        }
    }
    for (name, kind) in &demand.ports {
        if *kind == Port::Dynamic {
            let free = dynamic.find(|port| !used.iter().any(|used| used.number == *port))?;
            used.push(PortClaim::both(free));
            ports.insert(name.clone(), free);
        }
    }
    Some(ports)
}

/// Returns the fleet after `solution`, while replicas that have left their nodes still need their transient resources there.
pub fn in_transit(fleet: &Fleet, solution: &Solution) -> Fleet {
    let mut after = fleet.after(solution);
    for change in &solution.changes {
        let (ChangeKind::Move { from, .. } | ChangeKind::Remove { from }) = &change.kind else { continue };
        let (Some(demand), Some(host)) = (demand_of(fleet, &change.replica), after.hosts.get_mut(from)) else {
            continue;
        };
        for resource in &fleet.objective.transient {
            let need = need(demand, resource);
            match resource.as_str() {
                "cpu" => host.cpu = Cpu::from_millis(host.cpu.millis().saturating_sub(need)),
                "memory" => host.memory = Bytes::new(host.memory.get().saturating_sub(need)),
                other => {
                    let left = host.resources.get(other).map_or(0, |amount| amount.get()).saturating_sub(need);
                    host.resources.insert(other.to_owned(), Amount::Count(left));
                }
            }
        }
    }
    after
}
