use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{ClosurePeer, ReplicaReport};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, Revision, StorePath, Unit};

use crate::State;
use crate::observe::{NodeObservation, Observations};

/// The fan-out of the distribution tree.
const FAN_OUT: usize = 4;
/// The maximum number of fallback peers in case a node's ancestors fail: this many from its own zone, and this many from all zones.
const MAX_FALLBACK_PEERS: usize = 4;
/// The maximum number of peers that a node is given.
const MAX_PEERS: usize = 12;
/// The label that names a node's zone, in which nodes are near each other. Nodes without it form a zone of their own.
const ZONE_LABEL: &str = "zone";

/// The peer-to-peer distribution tree of a closure, over the nodes that have or need it.
///
/// The nodes of a zone form a heap: first those that have the closure, then the others, ordered by a hash. Each node
/// fetches the closure from its parent, which passes it on while it is still receiving it. The first nodes of all zones
/// form a heap, too. So each node sends a closure only a few times, it crosses between zones only a few times, and only
/// one node fetches it from outside the fleet.
#[derive(Debug, Default)]
pub struct ClosureDistribution {
    zones: BTreeMap<String, Vec<Candidate>>,
    /// The root node of each zone.
    roots: Vec<Candidate>,
    place: BTreeMap<Name, (String, usize)>,
    /// The closure's path in the store.
    path: Option<StorePath>,
}

/// A node's sort key in the tree. Nodes that have the closure sort first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    lacks: bool,
    order: Revision,
    node: Name,
    url: Option<String>,
}

impl ClosureDistribution {
    /// Builds the tree for the closure whose store path starts with `hash`.
    pub fn new(state: &State, seen: &Observations, hash: &str) -> Self {
        let (nodes, path) = nodes_needing(state, hash);
        let mut distribution = Self { path, ..Self::default() };
        for node in nodes {
            if state.nodes.get(&node).is_none_or(|record| record.lost || record.removed) {
                continue;
            }
            let observed = seen.node(node.as_str());
            let labels = state.spec.as_deref().and_then(|spec| Some(state.labels(&spec.fleet_node(node.as_str())?)));
            let zone = labels.and_then(|labels| labels.get(ZONE_LABEL).cloned()).unwrap_or_default();
            let candidate = Candidate {
                lacks: !observed.is_some_and(|observed| has(state, observed, hash)),
                order: Revision::of(&(hash, &node)),
                url: observed.and_then(|observed| Some(observed.cache.as_ref()?.to_string())),
                node,
            };
            distribution.zones.entry(zone).or_default().push(candidate);
        }
        for (zone, line) in &mut distribution.zones {
            line.sort_unstable();
            distribution.roots.extend(line.first().cloned());
            for (place, candidate) in line.iter().enumerate() {
                distribution.place.insert(candidate.node.clone(), (zone.clone(), place));
            }
        }
        distribution.roots.sort_unstable();
        distribution
    }

    /// Returns the closure's path, if `node` needs it.
    pub fn path_for(&self, node: &Name) -> Option<&StorePath> {
        if self.place.contains_key(node) { self.path.as_ref() } else { None }
    }

    /// Returns the peers that `node` is to fetch the closure from, nearest first.
    pub fn peers_for(&self, node: &Name) -> Vec<ClosurePeer> {
        let Some((zone, place)) = self.place.get(node) else { return Vec::new() };
        let line = &self.zones[zone];
        // A node that requests a closure that it runs has lost it. It is treated as the first node without it.
        let lost = |line: &[Candidate], place: usize| {
            if line[place].lacks { place } else { with_closure(line).count() }
        };
        let root = self.roots.iter().position(|root| root.node == line[0].node).unwrap_or_default();
        let root = if *place == 0 { lost(&self.roots, root) } else { root };
        let above = ancestors(line, lost(line, *place)).chain(ancestors(&self.roots, root));
        // Further nodes that certainly have it, in case the ancestors fail. Each node gets different ones, to spread the load.
        let near: Vec<_> = with_closure(line).collect();
        let far: Vec<_> = self.zones.values().flat_map(|line| with_closure(line)).collect();
        let some = |all: Vec<_>| {
            let count = all.len().min(MAX_FALLBACK_PEERS);
            all.into_iter().cycle().skip(*place).take(count)
        };
        let others = some(near).chain(some(far));
        let peer =
            |candidate: &Candidate| Some(ClosurePeer { node: candidate.node.clone(), url: candidate.url.clone()? });
        let mut listed = BTreeSet::from([node]);
        above.chain(others).filter(|one| listed.insert(&one.node)).filter_map(peer).take(MAX_PEERS).collect()
    }
}

/// Returns the leading nodes of `line` that already have the closure.
fn with_closure(line: &[Candidate]) -> impl Iterator<Item = &Candidate> {
    line.iter().take_while(|one| !one.lacks)
}

/// Returns the ancestors of a place in the heap, parent first.
fn ancestors(line: &[Candidate], place: usize) -> impl Iterator<Item = &Candidate> {
    let up = |at: &usize| at.checked_sub(1).map(|below| below / FAN_OUT);
    std::iter::successors(up(&place), up).filter_map(|at| line.get(at))
}

/// Returns the nodes whose configs contain the closure, and the closure's path.
fn nodes_needing(state: &State, hash: &str) -> (BTreeSet<Name>, Option<StorePath>) {
    let mut nodes = BTreeSet::new();
    let mut path = None;
    let placement = state.placed.placement();
    for service in placement.services() {
        let mut known: BTreeMap<Revision, bool> = BTreeMap::new();
        for (_, assignment) in placement.service(service.as_str()) {
            let of_it = *known.entry(assignment.revision).or_insert_with(|| {
                let unit = state.unit(service, assignment.revision);
                let found = unit.and_then(|planned| closure(&planned.unit, hash));
                path = path.take().or_else(|| found.cloned());
                found.is_some()
            });
            if of_it {
                nodes.insert(assignment.node.clone());
            }
        }
    }
    for node in state.nodes.keys() {
        if let Some(system) = state.planned_system(node).filter(|system| begins(&system.path, hash)) {
            nodes.insert(node.clone());
            path = Some(system.path);
        }
    }
    (nodes, path)
}

/// Returns true if a node certainly has the closure, because it runs something from it.
fn has(state: &State, observed: &NodeObservation, hash: &str) -> bool {
    let system = observed.system.as_ref().and_then(|system| system.running.as_ref());
    let runs = |(id, report): (&ReplicaId, &ReplicaReport)| {
        let unit = || state.unit(&id.service, report.revision);
        report.state.is_running() && unit().is_some_and(|planned| closure(&planned.unit, hash).is_some())
    };
    system.is_some_and(|path| begins(path, hash)) || observed.replicas.iter().any(runs)
}

/// Returns the unit's closure whose name begins with `hash`.
fn closure<'u>(unit: &'u Unit, hash: &str) -> Option<&'u StorePath> {
    unit.run.paths().find(|path| begins(path, hash))
}

fn begins(path: &StorePath, hash: &str) -> bool {
    path.base_name().split('-').next() == Some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(lacks: bool, number: usize) -> Candidate {
        let node = Name::new(&format!("n{number}")).unwrap();
        Candidate { lacks, order: Revision::of(&node), url: Some(format!("https://{node}")), node }
    }

    /// Builds zones from `(name, number of nodes, number of nodes that have the closure)`.
    fn distribution(zones: &[(&str, usize, usize)]) -> ClosureDistribution {
        let mut distribution = ClosureDistribution::default();
        let mut number = 0;
        for (zone, nodes, having) in zones {
            let mut line: Vec<_> = (0..*nodes).map(|at| candidate(at >= *having, number + at)).collect();
            number += nodes;
            line.sort();
            for (place, candidate) in line.iter().enumerate() {
                distribution.place.insert(candidate.node.clone(), ((*zone).to_owned(), place));
            }
            distribution.roots.push(line[0].clone());
            distribution.zones.insert((*zone).to_owned(), line);
        }
        distribution.roots.sort();
        distribution
    }

    fn names(peers: &[ClosurePeer]) -> Vec<&str> {
        peers.iter().map(|peer| peer.node.as_str()).collect()
    }

    #[test]
    fn a_fleet_that_has_nothing_gets_it_from_elsewhere_once() {
        let distribution = distribution(&[("a", 400, 0), ("b", 400, 0), ("c", 200, 0)]);
        let mut children: BTreeMap<Name, usize> = BTreeMap::new();
        let mut roots = 0;
        let mut across = 0;
        for (node, (zone, _)) in &distribution.place {
            let above = distribution.peers_for(node);
            assert!(above.len() <= MAX_PEERS && above.iter().all(|peer| peer.node != *node));
            match above.first() {
                None => roots += 1,
                Some(peer) => {
                    *children.entry(peer.node.clone()).or_default() += 1;
                    across += usize::from(distribution.place[&peer.node].0 != *zone);
                    let rest = distribution.peers_for(&peer.node);
                    assert_eq!(names(&above[1..]), names(&rest)[..above.len() - 1], "what is above it, it sees too");
                }
            }
        }
        assert_eq!((roots, across), (1, 2));
        assert!(children.values().all(|children| *children <= FAN_OUT + 2), "{children:?}");
    }

    #[test]
    fn peers_with_the_closure_come_first_starting_with_the_same_zone() {
        let distribution = distribution(&[("a", 9, 2), ("b", 3, 0)]);
        for (node, (zone, _)) in &distribution.place {
            let above = distribution.peers_for(node);
            let having = above.iter().filter(|peer| ["n0", "n1"].contains(&peer.node.as_str())).count();
            let itself = usize::from(["n0", "n1"].contains(&node.as_str()));
            assert_eq!(having, 2 - itself, "if one of them fails there is the other: {node}: {above:?}");
            if zone == "b" && distribution.place[node].1 > 0 {
                assert_eq!(distribution.place[&above[0].node].0, "b");
            }
        }
        // A node that has lost the closure gets it from the other one.
        for (node, other) in [("n0", "n1"), ("n1", "n0")] {
            assert_eq!(names(&distribution.peers_for(&Name::new(node).unwrap())), [other]);
        }
        assert!(distribution.peers_for(&Name::new("stranger").unwrap()).is_empty());
    }
}
