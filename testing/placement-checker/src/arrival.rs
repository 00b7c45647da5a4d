//! The rules that apply only to replicas that arrive on a node.

use std::collections::BTreeMap;

use icefield_placement::{Demand, Host, ReplicaId, Schedulability};
use icefield_spec::{Name, Rules};

use crate::index::{Index, Replica};
use crate::{label_of, need};

/// Returns the exceeded limits of namespaces' quotas, for those that one of `arrived` counts towards.
pub(super) fn over_quota(index: &Index<'_>, arrived: &[Replica<'_>]) -> Vec<String> {
    let mut found = Vec::new();
    for (namespace, quota) in &index.fleet.quotas {
        let is_member = |demand: &&Demand| demand.namespace.as_ref() == Some(namespace);
        let new: Vec<&Demand> = arrived.iter().map(|(.., demand)| *demand).filter(is_member).collect();
        let members: Vec<&Demand> = index.replicas().map(|(.., demand)| demand).filter(is_member).collect();
        if !new.is_empty() && quota.replicas.is_some_and(|most| members.len() > most as usize) {
            found.push(format!("{} replicas are in {namespace}", members.len()));
        }
        let limits = [("cpu", quota.cpu.map(|cpu| cpu.millis())), ("memory", quota.memory.map(|memory| memory.get()))];
        for (resource, most) in
            limits.into_iter().chain(quota.resources.iter().map(|(name, most)| (name.as_str(), Some(most.get()))))
        {
            let used: u128 = members.iter().map(|demand| u128::from(need(demand, resource))).sum();
            if most.is_some_and(|most| used > most.into()) && new.iter().any(|demand| need(demand, resource) > 0) {
                found.push(format!("{namespace} needs {used} {resource}"));
            }
        }
    }
    found
}

/// Returns those of `arrived` whose domain exceeds their service's `max_skew`.
pub(super) fn skew_violations(index: &Index<'_>, arrived: &[Replica<'_>]) -> Vec<String> {
    let mut found = Vec::new();
    // The number of replicas in each eligible domain, by service and label.
    let mut eligible: BTreeMap<_, BTreeMap<&String, usize>> = BTreeMap::new();
    for (id, at, _) in arrived {
        for (demand, spread) in index
            .service(&id.service)
            .demands
            .iter()
            .flat_map(|demand| std::iter::repeat(demand).zip(&demand.rules.spread))
        {
            let (label, Some(most)) = (&spread.label, spread.max_skew) else { continue };
            let counts = index.counts(&id.service, label);
            // If several demands limit the skew over a label, the rules of the first one decide which domains count.
            let domains = eligible.entry((&id.service, label)).or_insert_with(|| {
                let hosts = index.fleet.hosts.values().filter(|host| may_hold(&demand.rules, host));
                hosts
                    .filter_map(|host| host.labels.get(label))
                    .map(|value| (value, counts.get(value).copied().unwrap_or(0)))
                    .collect()
            });
            let Some(own) = label_of(index.fleet, &at.node, label) else {
                found.push(format!("{id}: {} has no {label}", at.node));
                continue;
            };
            // The limit was checked just before the last replica arrived here, so that one does not count.
            let fewest = domains.iter().map(|(value, count)| count - usize::from(*value == own)).min().unwrap_or(0);
            if counts[own] > fewest + most as usize {
                found.push(format!("{id}: skew over {label}"));
            }
        }
    }
    found
}

/// Returns the labels by which `node` is not near the service's other replicas, if the service has self-affinity.
pub(super) fn self_affinity_violations(index: &Index<'_>, id: &ReplicaId, node: &Name) -> Vec<String> {
    let service = index.service(&id.service);
    let own =
        service.demands.iter().flat_map(|demand| &demand.rules.affinity).filter(|rule| rule.service == id.service);
    let alone = own.filter(|rule| {
        service.nodes.len() > 1 && index.near(&id.service, node, &rule.label).is_some_and(|count| count < 2)
    });
    alone.map(|rule| format!("{id}: it is alone by {}", rule.label)).collect()
}

/// Returns the violations of what holds if nothing was placed before: only ready nodes are used, and self-affinity gives one domain.
pub(super) fn cold_start_violations(index: &Index<'_>, id: &ReplicaId, node: &Name, demand: &Demand) -> Vec<String> {
    let split = demand
        .rules
        .affinity
        .iter()
        .filter(|rule| rule.service == id.service && index.counts(&id.service, &rule.label).len() > 1);
    let closed = index.fleet.hosts.get(node).filter(|host| host.schedulability != Schedulability::Ready);
    let closed = closed.map(|_| format!("{id} on {node}: the node takes nothing new"));
    split.map(|rule| format!("{id}: its service is split by {}", rule.label)).chain(closed).collect()
}

fn may_hold(rules: &Rules, host: &Host) -> bool {
    let value = |label: &String| host.labels.get(label).map(String::as_str);
    host.schedulability <= Schedulability::Cordoned
        && rules.require.iter().all(|(label, condition)| condition.admits(value(label)))
        && host.taints.iter().all(|taint| rules.tolerate.contains(taint))
}
