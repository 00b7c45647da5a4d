//! The rules that count replicas. A limit that one demand of a service sets applies to all its replicas.

use std::collections::BTreeSet;

use icefield_placement::{Assignment, Demand, ReplicaId};
use icefield_spec::{Affinity, Name, ServiceName};

use super::{label_of, placed};
use crate::fleet::Fleet;

/// Returns the rules that the replica `id` breaks at `at`.
pub(super) fn violated_rules(fleet: &Fleet, id: &ReplicaId, at: &Assignment) -> Vec<String> {
    let mut found = Vec::new();
    let demands = || fleet.services[&id.service].iter().filter(|demand| !demand.indexes.is_empty());
    for demand in demands() {
        for spread in &demand.rules.spread {
            let label = &spread.label;
            if let Some(max) = spread.max {
                match near(fleet, &id.service, &at.node, label) {
                    None => found.push(format!("{id}: {} has no {label}", at.node)),
                    Some(count) if count > max as usize => found.push(format!("{id}: spread {label} max {max}")),
                    Some(_) => {}
                }
            }
            if spread.min_domains.is_some_and(|least| reach(fleet, &id.service, label) < least as usize) {
                found.push(format!("{id}: min_domains of {label}, {} placed", placed(fleet, &id.service).count()));
            }
        }
        let on_node = placed(fleet, &id.service).filter(|(_, other)| other.node == at.node);
        if demand.one_per_node && on_node.count() > 1 {
            found.push(format!("{id}: more than one on {}", at.node));
        }
        for affinity_rule in &demand.rules.affinity {
            if near(fleet, &affinity_rule.service, &at.node, &affinity_rule.label).is_none_or(|count| count == 0) {
                found.push(format!("{id}: no {} near by {}", affinity_rule.service, affinity_rule.label));
            }
        }
    }
    for (other, affinity_rule) in anti_affinities(fleet, &id.service) {
        let own = usize::from(other == id.service);
        if near(fleet, &other, &at.node, &affinity_rule.label).is_some_and(|count| count > own) {
            found.push(format!("{id}: {other} is near by {}", affinity_rule.label));
        }
    }
    found
}

/// Returns the number of replicas of `service` near `node`: on a node with the same value of `label`. `None` if `node` has no such label.
fn near(fleet: &Fleet, service: &ServiceName, node: &Name, label: &str) -> Option<usize> {
    let own = label_of(fleet, node, label)?;
    Some(placed(fleet, service).filter(|(_, at)| label_of(fleet, &at.node, label) == Some(own)).count())
}

/// Returns the most domains of `label` that the service can be in once all its replicas are placed.
fn reach(fleet: &Fleet, service: &ServiceName, label: &str) -> usize {
    let domains: BTreeSet<_> = placed(fleet, service).filter_map(|(_, at)| label_of(fleet, &at.node, label)).collect();
    let indexes: BTreeSet<_> = fleet.services[service].iter().flat_map(|demand| &demand.indexes).collect();
    domains.len() + indexes.len() - placed(fleet, service).count()
}

/// Returns the services that have anti-affinity with `service`, each with its rule. Either side may declare it.
fn anti_affinities<'a>(
    fleet: &'a Fleet,
    service: &'a ServiceName,
) -> impl Iterator<Item = (ServiceName, &'a Affinity)> {
    let says = |demand: &&Demand| !demand.indexes.is_empty();
    fleet.services.iter().flat_map(move |(name, demands)| {
        let affinities = demands.iter().filter(says).flat_map(|demand| &demand.rules.anti_affinity);
        affinities.filter_map(move |affinity_rule| {
            if name == service {
                Some((affinity_rule.service.clone(), affinity_rule))
            } else {
                (affinity_rule.service == *service).then(|| (name.clone(), affinity_rule))
            }
        })
    })
}
