//! The rules that apply only to replicas that arrive on a node.

use icefield_placement::{Demand, Host, ReplicaId, Schedulability};
use icefield_spec::{Name, Rules};

use super::{demand_of, label_of, need, placed, resources};
use crate::fleet::Fleet;

/// Returns the violations by replicas that are on another node in `after` than in `before`.
pub(crate) fn violated_rules(before: &Fleet, after: &Fleet) -> Vec<String> {
    let mut found = Vec::new();
    for (id, at) in after.placement.iter() {
        let stayed = before.placement.get(&id).is_some_and(|old| old.node == at.node);
        let Some(demand) = demand_of(after, &id) else { continue };
        if stayed {
            continue;
        }
        found.extend(over_quota(after, &id, demand));
        found.extend(skew_violations(after, &id, &at.node));
        found.extend(self_affinity_violations(after, &id, &at.node));
    }
    found
}

/// Returns the exceeded limits of the namespace's quota, for those that the replica counts towards.
fn over_quota(fleet: &Fleet, id: &ReplicaId, demand: &Demand) -> Vec<String> {
    let Some((namespace, quota)) =
        demand.namespace.as_ref().and_then(|namespace| Some((namespace, fleet.quotas.get(namespace)?)))
    else {
        return Vec::new();
    };
    let all = fleet.placement.iter().filter_map(|(id, _)| demand_of(fleet, &id));
    let members: Vec<_> = all.filter(|demand| demand.namespace.as_ref() == Some(namespace)).collect();
    let mut found = Vec::new();
    if quota.replicas.is_some_and(|most| members.len() > most as usize) {
        found.push(format!("{id}: {} replicas are in {namespace}", members.len()));
    }
    for resource in resources(fleet) {
        let most = match resource.as_str() {
            "cpu" => quota.cpu.map(|cpu| cpu.millis()),
            "memory" => quota.memory.map(|memory| memory.get()),
            other => quota.resources.get(other).map(|amount| amount.get()),
        };
        let used: u64 = members.iter().map(|demand| need(demand, &resource)).sum();
        if most.is_some_and(|most| used > most) && need(demand, &resource) > 0 {
            found.push(format!("{id}: {namespace} needs {used} {resource}"));
        }
    }
    found
}

/// Returns the labels for which the domain of `node` exceeds the service's `max_skew`.
fn skew_violations(fleet: &Fleet, id: &ReplicaId, node: &Name) -> Vec<String> {
    let demands = || fleet.services[&id.service].iter().filter(|demand| !demand.indexes.is_empty());
    let mut found = Vec::new();
    for spread in demands().flat_map(|demand| &demand.rules.spread) {
        let Some(most) = spread.max_skew else { continue };
        let label = &spread.label;
        // If several demands limit the skew over a label, the rules of the first one decide which domains count.
        let sets = |demand: &&Demand| {
            demand.rules.spread.iter().any(|spread| spread.label == *label && spread.max_skew.is_some())
        };
        let Some(first) = demands().find(sets) else { continue };
        let count = |value: &String| {
            placed(fleet, &id.service).filter(|(_, at)| label_of(fleet, &at.node, label) == Some(value)).count()
        };
        let eligible = fleet.hosts.values().filter(|host| may_hold(&first.rules, host));
        let Some(own) = label_of(fleet, node, label) else {
            found.push(format!("{id}: {node} has no {label}"));
            continue;
        };
        // The limit was checked just before the last replica arrived here, so that one does not count.
        let before = |value: &String| count(value) - usize::from(value == own);
        let min_count = eligible.filter_map(|host| host.labels.get(label)).map(before).min().unwrap_or(0);
        if count(own) > min_count + most as usize {
            found.push(format!("{id}: skew over {label}"));
        }
    }
    found
}

/// Returns the labels by which `node` is not near the service's other replicas, if the service has self-affinity.
fn self_affinity_violations(fleet: &Fleet, id: &ReplicaId, node: &Name) -> Vec<String> {
    let demands = fleet.services[&id.service].iter().filter(|demand| !demand.indexes.is_empty());
    let own =
        demands.flat_map(|demand| &demand.rules.affinity).filter(|affinity_rule| affinity_rule.service == id.service);
    let near = |label: &str| {
        let same = |other: &Name| label_of(fleet, other, label) == label_of(fleet, node, label);
        placed(fleet, &id.service).filter(|(_, at)| same(&at.node)).count()
    };
    let alone = own.filter(|affinity_rule| placed(fleet, &id.service).count() > 1 && near(&affinity_rule.label) < 2);
    alone.map(|affinity_rule| format!("{id}: it is alone by {}", affinity_rule.label)).collect()
}

fn may_hold(rules: &Rules, host: &Host) -> bool {
    let value = |label: &String| host.labels.get(label).map(String::as_str);
    host.schedulability <= Schedulability::Cordoned
        && rules.require.iter().all(|(label, condition)| condition.admits(value(label)))
        && host.taints.iter().all(|taint| rules.tolerate.contains(taint))
}
