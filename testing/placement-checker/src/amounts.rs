use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::{Demand, Host};
use icefield_spec::{Amount, Bytes, Cpu};

use crate::fleet::Fleet;

/// Returns the names of all resources that nodes have or replicas need.
pub fn resources(fleet: &Fleet) -> BTreeSet<String> {
    let had = fleet.hosts.values().flat_map(|host| host.resources.keys());
    let needed = fleet.services.values().flatten().flat_map(|demand| demand.resources.keys());
    had.chain(needed).cloned().chain(["cpu".into(), "memory".into()]).collect()
}

/// Returns the amount of `resource` that a replica needs.
pub fn need(demand: &Demand, resource: &str) -> u64 {
    amount(resource, demand.cpu, demand.memory, &demand.resources)
}

/// Returns the amount of `resource` that a node has.
pub fn has(host: &Host, resource: &str) -> u64 {
    amount(resource, host.cpu, host.memory, &host.resources)
}

/// Returns the amount of `resource` that a node keeps in reserve.
pub fn kept(host: &Host, resource: &str) -> u64 {
    amount(resource, host.reserve.cpu, host.reserve.memory, &host.reserve.resources)
}

/// Returns the amount of `resource` that replicas may use on a node.
pub fn limit(fleet: &Fleet, host: &Host, resource: &str) -> u64 {
    match fleet.objective.soft_reserve.contains_key(resource) {
        true => has(host, resource),
        false => has(host, resource).saturating_sub(kept(host, resource)),
    }
}

fn amount(resource: &str, cpu: Cpu, memory: Bytes, others: &BTreeMap<String, Amount>) -> u64 {
    match resource {
        "cpu" => cpu.millis(),
        "memory" => memory.get(),
        other => others.get(other).map_or(0, |amount| amount.get()),
    }
}
