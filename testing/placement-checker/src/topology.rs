//! The rules that count replicas.

use icefield_placement::{Assignment, ReplicaId};

use crate::index::Index;

/// Returns the rules that the replica `id` breaks at `at`.
pub(super) fn violated_rules(index: &Index<'_>, id: &ReplicaId, at: &Assignment) -> Vec<String> {
    let mut found = Vec::new();
    let service = index.service(&id.service);
    for demand in &service.demands {
        for spread in &demand.rules.spread {
            let label = &spread.label;
            if let Some(max) = spread.max {
                match index.near(&id.service, &at.node, label) {
                    None => found.push(format!("{id}: {} has no {label}", at.node)),
                    Some(count) if count > max as usize => found.push(format!("{id}: spread {label} max {max}")),
                    Some(_) => {}
                }
            }
            // Each replica that is still pending may add a domain.
            let reach = || index.counts(&id.service, label).len() + service.wanted.len() - service.nodes.len();
            if spread.min_domains.is_some_and(|least| reach() < least as usize) {
                found.push(format!("{id}: min_domains of {label}, {} placed", service.nodes.len()));
            }
        }
        if demand.one_per_node && service.shared_nodes.contains(&at.node) {
            found.push(format!("{id}: more than one on {}", at.node));
        }
        for rule in &demand.rules.affinity {
            if index.near(&rule.service, &at.node, &rule.label).is_none_or(|count| count == 0) {
                found.push(format!("{id}: no {} near by {}", rule.service, rule.label));
            }
        }
    }
    for (other, label) in &service.avoids {
        let own = usize::from(**other == id.service);
        if index.near(other, &at.node, label).is_some_and(|count| count > own) {
            found.push(format!("{id}: {other} is near by {label}"));
        }
    }
    found
}
