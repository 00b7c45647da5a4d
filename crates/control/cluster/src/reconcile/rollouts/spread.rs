use std::collections::BTreeMap;

use icefield_spec::{Name, ReplicaIndex};

use super::view::RolloutView;
use crate::reconcile::replica_view::ReplicaView;

/// The values of a service's spread labels on one node.
type Domains = Vec<Option<String>>;

/// Chooses up to `count` of `candidates`, so that the replicas of the target revision are spread over the service's
/// spread labels as evenly as possible. Returns their indexes in the order of the choice.
pub(super) fn pick_evenly(view: &RolloutView<'_>, candidates: &[&ReplicaView<'_>], count: usize) -> Vec<ReplicaIndex> {
    let labels: Vec<&str> = view.service.rules.spread.iter().map(|spread| spread.label.as_str()).collect();
    // Replicas stay on their nodes, so there is no choice if all are taken, or if each node is a domain.
    let labels: Vec<&str> = labels.into_iter().filter(|label| *label != "node").collect();
    if count >= candidates.len() || labels.is_empty() || count == 0 {
        return candidates.iter().take(count).map(|replica| replica.id.index).collect();
    }
    let mut nodes = Nodes { view, labels: &labels, replica: BTreeMap::new() };
    let mut counts: Vec<BTreeMap<String, usize>> = vec![BTreeMap::new(); labels.len()];
    for replica in view.own.iter().filter(|replica| view.is_new(replica) || view.is_advanced(replica)) {
        add(&mut counts, &nodes.domains(replica));
    }
    let mut groups: BTreeMap<Domains, Vec<ReplicaIndex>> = BTreeMap::new();
    for replica in candidates.iter().rev() {
        groups.entry(nodes.domains(replica)).or_default().push(replica.id.index);
    }
    let mut chosen = Vec::new();
    while chosen.len() < count {
        let cost = |domains: &Domains| {
            let of = |(counts, domain): (&BTreeMap<String, usize>, &Option<String>)| {
                domain.as_ref().map_or(0, |domain| counts.get(domain).copied().unwrap_or(0))
            };
            counts.iter().zip(domains).map(of).collect::<Vec<_>>()
        };
        let best = groups.iter().min_by_key(|(domains, left)| (cost(domains), left.last().copied()));
        let Some(domains) = best.map(|(domains, _)| domains.clone()) else { break };
        let left = groups.entry(domains.clone()).or_default();
        chosen.extend(left.pop());
        if left.is_empty() {
            groups.remove(&domains);
        }
        add(&mut counts, &domains);
    }
    chosen
}

fn add(counts: &mut [BTreeMap<String, usize>], domains: &Domains) {
    for (counts, domain) in counts.iter_mut().zip(domains) {
        if let Some(domain) = domain {
            *counts.entry(domain.clone()).or_default() += 1;
        }
    }
}

/// A cache of each node's topology domains.
struct Nodes<'v> {
    view: &'v RolloutView<'v>,
    labels: &'v [&'v str],
    replica: BTreeMap<Name, Domains>,
}

impl Nodes<'_> {
    fn domains(&mut self, replica: &ReplicaView<'_>) -> Domains {
        let Some(assignment) = replica.assignment else { return vec![None; self.labels.len()] };
        if let Some(domains) = self.replica.get(&assignment.node) {
            return domains.clone();
        }
        let state = self.view.state;
        let node = state.spec.as_deref().and_then(|spec| spec.fleet_node(assignment.node.as_str()));
        let labels = node.map(|node| state.labels(&node)).unwrap_or_default();
        let domains: Domains = self.labels.iter().map(|label| labels.get(*label).cloned()).collect();
        self.replica.insert(assignment.node.clone(), domains.clone());
        domains
    }
}
