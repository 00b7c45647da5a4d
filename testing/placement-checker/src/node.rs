//! The rules about a single node and the replicas on it.

use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::{Assignment, Demand, Host, ReplicaId, Schedulability};
use icefield_spec::Port;

use crate::index::Index;
use crate::{limit, need};

/// Returns the rules that a replica at `at` violates, whatever else is on the node. `host` is that node.
pub(super) fn violated_rules(demand: &Demand, id: &ReplicaId, at: &Assignment, host: &Host) -> Vec<String> {
    let mut found = Vec::new();
    let mut report = |what: String| found.push(format!("{id} on {}: {what}", at.node));
    if at.revision != demand.revision {
        report("has another revision".into());
    }
    let lets_go = match host.schedulability {
        Schedulability::Lost => !demand.survives_loss,
        schedulability => schedulability == Schedulability::Evicting,
    };
    if lets_go {
        report("the node lets nothing stay".into());
    }
    if demand.pins.get(&id.index).is_some_and(|node| *node != at.node) {
        report("is tied elsewhere".into());
    }
    for taint in host.taints.iter().filter(|taint| !demand.rules.tolerate.contains(taint)) {
        report(format!("does not tolerate {taint}"));
    }
    if !demand.privileges.iter().all(|privilege| host.allows(privilege)) {
        report("its agent does not allow its user, groups or capabilities".into());
    }
    if demand.driver.as_ref().is_some_and(|driver| !host.has_driver(driver)) {
        report("its agent has no driver for it".into());
    }
    for (label, condition) in &demand.rules.require {
        if !condition.admits(host.labels.get(label).map(String::as_str)) {
            report(format!("require {label}"));
        }
    }
    if at.ports.keys().ne(demand.ports.keys()) {
        report("has other ports than it should".into());
    }
    for (port, kind) in &demand.ports {
        let Some(number) = at.ports.get(port) else { continue };
        let right = match kind {
            Port::Fixed(fixed) | Port::Tcp(fixed) | Port::Udp(fixed) => fixed == number,
            Port::Dynamic => host.ports.contains(*number) && !host.foreign_ports.contains(number),
        };
        if !right {
            report(format!("port {port} is {number}"));
        }
    }
    found
}

/// Returns the ports that two replicas of the same node have.
pub(super) fn port_conflicts(index: &Index<'_>) -> Vec<String> {
    let mut taken = BTreeSet::new();
    let mut found = Vec::new();
    for (id, at) in index.fleet.placement.iter() {
        for (name, port) in at.ports.iter() {
            let protocols: &[&str] = match index.demand(&id).and_then(|demand| demand.ports.get(name)) {
                Some(Port::Tcp(_)) => &["tcp"],
                Some(Port::Udp(_)) => &["udp"],
                _ => &["tcp", "udp"],
            };
            if !protocols.iter().all(|protocol| taken.insert((&at.node, *port, *protocol))) {
                found.push(format!("{id}: port {port} of {} is taken", at.node));
            }
        }
    }
    found
}

/// Returns the nodes whose replicas need more than they may use.
pub(super) fn overloads(index: &Index<'_>) -> Vec<String> {
    let mut needed: BTreeMap<_, u128> = BTreeMap::new();
    for (_, at, demand) in index.replicas() {
        for resource in ["cpu", "memory"].into_iter().chain(demand.resources.keys().map(String::as_str)) {
            *needed.entry((&at.node, resource)).or_default() += u128::from(need(demand, resource));
        }
    }
    let overloads = needed.into_iter().filter_map(|((node, resource), needed)| {
        let limit = limit(index.fleet, index.fleet.hosts.get(node)?, resource);
        (needed > limit.into()).then(|| format!("{resource} of {node}: {needed} of {limit}"))
    });
    overloads.collect()
}
