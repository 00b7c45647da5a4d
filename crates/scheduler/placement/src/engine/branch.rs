use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::id_map::IdMap;
use super::queue::{Ranked, RulesByLevel, Verdict, node_at};
use super::state::State;

/// A subtree of the node priority queue: the candidate nodes that share the topology labels of all levels above.
///
/// Heap keys are updated lazily. A stale key can only be too high, since placing a replica never raises another node's score. So a key is
/// refreshed when it reaches the top, and an up-to-date top is the best.
///
/// A node that is rejected for now is parked. It is put back when a rule may admit it.
pub(super) enum Branch {
    /// The children are the domains of the next label.
    Domains {
        /// The best node of each child, with its points from this level down.
        heads: BinaryHeap<Head>,
        /// True if a child that may take replicas later is missing in `heads`.
        waiting: bool,
        parts: Vec<Branch>,
    },
    Nodes {
        heap: BinaryHeap<Ranked>,
        parked: Vec<Reverse<u32>>,
    },
}

/// The best node of a child: its points, its rank and the position of the child.
type Head = (i64, Reverse<u32>, usize);

impl Branch {
    pub(super) fn new(state: &State, rules: &RulesByLevel, level: usize, nodes: Vec<Ranked>) -> Self {
        let Some(label) = rules.label(level) else { return Self::Nodes { heap: nodes.into(), parked: Vec::new() } };
        let column = state.world.column(label);
        let mut by_domain = IdMap::default();
        let mut parts: Vec<Vec<Ranked>> = Vec::new();
        for ranked in nodes {
            let domain = column.domain(node_at(state, ranked.1)).map_or(u32::MAX, |domain| domain.0);
            let part = *by_domain.entry(domain).or_insert(parts.len());
            if part == parts.len() {
                parts.push(Vec::new());
            }
            parts[part].push(ranked);
        }
        let parts: Vec<Self> = parts.into_iter().map(|nodes| Self::new(state, rules, level + 1, nodes)).collect();
        let heads = parts.iter().enumerate().filter_map(|(part, branch)| branch.head(state, rules, level, part));
        Self::Domains { heads: heads.collect(), waiting: false, parts }
    }

    /// Returns the best node and its points from this level down. Drops or parks nodes that no longer admit a replica.
    pub(super) fn best(&mut self, state: &State, rules: &RulesByLevel, level: usize) -> Option<Ranked> {
        match self {
            Self::Domains { heads, waiting, parts } => loop {
                let mut head = heads.peek_mut()?;
                let (stored, node, part) = *head;
                if !rules.is_schedulable(state, level, node) {
                    *waiting = true;
                    PeekMut::pop(head);
                    continue;
                }
                match parts[part].best(state, rules, level + 1) {
                    None => {
                        PeekMut::pop(head);
                    }
                    Some((below, best)) => {
                        let points = below.saturating_add(rules.points(state, level, best));
                        if (points, best) >= (stored, node) {
                            return Some((points, best));
                        }
                        *head = (points, best, part);
                    }
                }
            },
            Self::Nodes { heap, parked } => loop {
                let mut top = heap.peek_mut()?;
                let ranked = rules.rank(state, top.1);
                if ranked < *top {
                    *top = ranked;
                    continue;
                }
                match rules.evaluate_rules(state, ranked.1) {
                    Verdict::Admitted => return Some(ranked),
                    Verdict::Parked => {
                        parked.push(ranked.1);
                        PeekMut::pop(top);
                    }
                    Verdict::Rejected => {
                        PeekMut::pop(top);
                    }
                }
            },
        }
    }

    /// Corrects the keys on the path to the best node, which was just given a replica.
    pub(super) fn update_best(&mut self, state: &State, rules: &RulesByLevel, level: usize) {
        match self {
            Self::Domains { heads, parts, .. } => {
                if let Some((_, _, part)) = heads.pop() {
                    parts[part].update_best(state, rules, level + 1);
                    heads.extend(parts[part].head(state, rules, level, part));
                }
            }
            Self::Nodes { heap, parked } => {
                if let Some((_, node)) = heap.pop() {
                    match rules.evaluate_rules(state, node) {
                        Verdict::Admitted => heap.push(rules.rank(state, node)),
                        Verdict::Parked => parked.push(node),
                        Verdict::Rejected => {}
                    }
                }
            }
        }
    }

    /// Puts parked nodes back into the heaps. Returns true if there were any.
    pub(super) fn unpark(&mut self, state: &State, rules: &RulesByLevel, level: usize) -> bool {
        match self {
            Self::Domains { heads, waiting, parts } => {
                let mut any = std::mem::take(waiting);
                for part in &mut *parts {
                    any |= part.unpark(state, rules, level + 1);
                }
                if any {
                    let fresh = parts.iter().enumerate();
                    *heads = fresh.filter_map(|(part, branch)| branch.head(state, rules, level, part)).collect();
                }
                any
            }
            Self::Nodes { heap, parked } => {
                let any = !parked.is_empty();
                heap.extend(std::mem::take(parked).into_iter().map(|node| rules.rank(state, node)));
                any
            }
        }
    }

    /// Returns the entry of this branch in its parent's heap. `level` is that of the parent.
    fn head(&self, state: &State, rules: &RulesByLevel, level: usize, part: usize) -> Option<Head> {
        let (below, best) = match self {
            Self::Domains { heads, .. } => heads.peek().map(|(points, node, _)| (*points, *node))?,
            Self::Nodes { heap, .. } => *heap.peek()?,
        };
        Some((below.saturating_add(rules.points(state, level, best)), best, part))
    }
}
