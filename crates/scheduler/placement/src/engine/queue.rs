use std::cmp::Reverse;
use std::sync::Arc;

use super::branch::Branch;
use super::group::Group;
use super::id::{LabelId, NodeId};
use super::state::State;
use crate::rules::{ByDomain, Fill, SoftRule};

/// The maximum number of labels with a level of their own in the tree. If a service is spread over more labels, the heaps of single nodes
/// handle the others.
const MAX_LEVELS: usize = 4;

/// A node's score and rank. The higher score wins, then the lower rank.
pub(super) type Ranked = (i64, Reverse<u32>);

/// A priority queue of the feasible nodes for one group.
///
/// Placing a replica changes the points of its node and, with a spread over zones, those of all nodes in the zone. So
/// the nodes are the leaves of a tree with one level for each such label, in which every branch keeps its children in a
/// heap. A change to a zone then updates one heap entry, however large the zone is.
pub(super) struct Queue {
    rules: RulesByLevel,
    root: Branch,
    phase: u64,
}

impl Queue {
    /// Collects all nodes that could take one more replica of `group`.
    pub(super) fn new(state: &State, group: &Arc<Group>) -> Self {
        let rules = RulesByLevel::new(state, group);
        let nodes = group.candidates(state, false);
        let mut points = vec![0; nodes.len()];
        for rule in rules.node_soft.iter().map(|at| &group.soft[*at]) {
            rule.add(state, &nodes, &mut points);
        }
        let ranked = points.into_iter().zip(&nodes).map(|(points, node)| (points, Reverse(state.world.rank(*node))));
        Self { root: Branch::new(state, &rules, 0, ranked.collect()), phase: rules.feasibility_version(state), rules }
    }

    /// Returns the best node, if any is left.
    pub(super) fn best(&mut self, state: &State) -> Option<NodeId> {
        let phase = self.rules.feasibility_version(state);
        if phase != self.phase {
            self.phase = phase;
            self.root.unpark(state, &self.rules, 0);
        }
        self.root.best(state, &self.rules, 0).map(|(_, Reverse(rank))| state.world.order()[rank as usize])
    }

    /// Updates the queue after a replica was placed on the best node.
    pub(super) fn update_best(&mut self, state: &State) {
        self.root.update_best(state, &self.rules, 0);
    }
}

/// Returns the best node for one more replica of `group`.
pub(super) fn best_node(state: &mut State, group: &Group) -> Option<NodeId> {
    let (Some(size), Some(others)) = (Fill::new(group), OtherScores::new(state, group)) else {
        return best_node_by_scan(state, group);
    };
    state.with_fit_index(&size, |state, fit_index| {
        let mut best: Option<(i64, Reverse<u32>)> = None;
        for (cost, rank) in fit_index.iter() {
            let could_be = (others.upper_bound.saturating_sub(cost), Reverse(rank));
            if best.is_some_and(|best| could_be <= best) {
                break;
            }
            let node = state.world.order()[rank as usize];
            let points = others.points(state, node).saturating_sub(cost);
            if best.is_none_or(|best| (points, Reverse(rank)) > best) && group.passes_hard_rules(state, node) {
                best = Some((points, Reverse(rank)));
            }
        }
        best.map(|(_, rank)| node_at(state, rank))
    })
}

/// The scores from a group's soft rules, except those that depend only on replica size.
struct OtherScores<'a> {
    /// The points by domain, summed up for each label.
    by_domain: Vec<ByDomain>,
    rest: Vec<&'a dyn SoftRule>,
    /// An upper bound for any node's score.
    upper_bound: i64,
}

impl<'a> OtherScores<'a> {
    /// Returns `None` if a rule has no upper bound for its points.
    fn new(state: &State, group: &'a Group) -> Option<Self> {
        let mut others = Self { by_domain: Vec::new(), rest: Vec::new(), upper_bound: 0 };
        for rule in group.soft.iter().filter(|rule| !rule.depends_only_on_size()) {
            match rule.by_domain(state) {
                Some(given) => others.add(given),
                None => {
                    others.upper_bound = others.upper_bound.saturating_add(rule.upper_bound(state)?);
                    others.rest.push(&**rule);
                }
            }
        }
        for given in &others.by_domain {
            let inside =
                state.world.column(given.label).non_empty_domains().map(|domain| given.inside[domain.at()]).max();
            let highest = inside.unwrap_or(given.outside).max(given.outside);
            others.upper_bound = others.upper_bound.saturating_add(highest);
        }
        Some(others)
    }

    fn add(&mut self, given: ByDomain) {
        match self.by_domain.iter_mut().find(|known| known.label == given.label) {
            None => self.by_domain.push(given),
            Some(known) => {
                for (sum, points) in known.inside.iter_mut().zip(given.inside) {
                    *sum = sum.saturating_add(points);
                }
                known.outside = known.outside.saturating_add(given.outside);
            }
        }
    }

    fn points(&self, state: &State, node: NodeId) -> i64 {
        let given = self.by_domain.iter().map(|given| {
            let domain = state.world.column(given.label).domain(node);
            domain.map_or(given.outside, |domain| given.inside[domain.at()])
        });
        let rest = self.rest.iter().map(|rule| rule.points(state, node));
        given.chain(rest).fold(0, i64::saturating_add)
    }
}

/// Like [`best_node`], but scans all nodes.
fn best_node_by_scan(state: &State, group: &Group) -> Option<NodeId> {
    let nodes = group.candidates(state, true);
    let mut points = vec![0; nodes.len()];
    for rule in &group.soft {
        rule.add(state, &nodes, &mut points);
    }
    // The nodes are sorted by name, and ties are broken by node name.
    let best = points.iter().enumerate().max_by_key(|(at, points)| (**points, Reverse(*at)))?;
    Some(nodes[best.0])
}

/// The rules of a group, sorted by the level of the tree at which they are evaluated.
pub(super) struct RulesByLevel {
    group: Arc<Group>,
    levels: Vec<Level>,
    /// The soft rules that are scored per node rather than per topology domain.
    node_soft: Vec<usize>,
    /// The hard rules whose rejection of a node is final.
    final_rules: Vec<usize>,
    /// The hard rules that may admit a rejected node later and that belong to no level.
    retryable: Vec<usize>,
}

/// One level of the node priority queue: a topology label, and the rules that are evaluated once per domain of that label.
struct Level {
    label: LabelId,
    soft: Vec<usize>,
    /// The hard rules that may admit a rejected domain later.
    gates: Vec<usize>,
}

/// The result of evaluating the hard rules for a node.
pub(super) enum Verdict {
    Admitted,
    /// Rejected now, but possibly admitted later.
    Parked,
    Rejected,
}

impl RulesByLevel {
    fn new(state: &State, group: &Arc<Group>) -> Self {
        let world = &state.world;
        let shared = group.soft.iter().filter_map(|rule| rule.shared_label(world));
        let gated = group.hard.iter().filter(|rule| rule.may_admit_later()).filter_map(|rule| rule.label());
        let mut levels: Vec<Level> = Vec::new();
        for label in shared.chain(gated.filter(|label| !world.column(*label).is_unique())) {
            if levels.len() < MAX_LEVELS && !levels.iter().any(|level| level.label == label) {
                levels.push(Level { label, soft: Vec::new(), gates: Vec::new() });
            }
        }
        let mut node_soft = Vec::new();
        let mut final_rules = Vec::new();
        let mut retryable = Vec::new();
        for (at, rule) in group.soft.iter().enumerate() {
            match levels.iter_mut().find(|level| rule.shared_label(world) == Some(level.label)) {
                Some(level) => level.soft.push(at),
                None => node_soft.push(at),
            }
        }
        for (at, rule) in group.hard.iter().enumerate() {
            match levels.iter_mut().find(|level| rule.label() == Some(level.label)) {
                _ if !rule.may_admit_later() => final_rules.push(at),
                Some(level) => level.gates.push(at),
                None => retryable.push(at),
            }
        }
        Self { group: Arc::clone(group), levels, node_soft, final_rules, retryable }
    }

    /// Returns a version that changes whenever parked nodes may have become feasible.
    fn feasibility_version(&self, state: &State) -> u64 {
        let gates = self.levels.iter().flat_map(|level| &level.gates).chain(&self.retryable);
        gates.fold(0, |phase, at| phase.wrapping_mul(31).wrapping_add(self.group.hard[*at].feasibility_version(state)))
    }

    /// Returns the label by which branches at `level` divide their nodes; `None` if their children are single nodes.
    pub(super) fn label(&self, level: usize) -> Option<LabelId> {
        self.levels.get(level).map(|level| level.label)
    }

    /// Returns the score of the domain of `node` at `level`.
    pub(super) fn points(&self, state: &State, level: usize, node: Reverse<u32>) -> i64 {
        self.sum(&self.levels[level].soft, state, node_at(state, node))
    }

    /// True if the domain of `node` may take replicas now.
    pub(super) fn is_schedulable(&self, state: &State, level: usize, node: Reverse<u32>) -> bool {
        let gates = &self.levels[level].gates;
        gates.iter().all(|at| self.group.hard[*at].admits(state, node_at(state, node)))
    }

    /// Evaluates the hard rules that are checked per node rather than per topology domain.
    pub(super) fn evaluate_rules(&self, state: &State, node: Reverse<u32>) -> Verdict {
        let node = node_at(state, node);
        let admits = |at: &usize| self.group.hard[*at].admits(state, node);
        if !self.final_rules.iter().all(admits) {
            Verdict::Rejected
        } else if !self.retryable.iter().all(admits) {
            Verdict::Parked
        } else {
            Verdict::Admitted
        }
    }

    /// Returns `node` with its score, excluding domain-level scores.
    pub(super) fn rank(&self, state: &State, node: Reverse<u32>) -> Ranked {
        (self.sum(&self.node_soft, state, node_at(state, node)), node)
    }

    fn sum(&self, rules: &[usize], state: &State, node: NodeId) -> i64 {
        rules.iter().fold(0, |sum: i64, at| sum.saturating_add(self.group.soft[*at].points(state, node)))
    }
}

pub(super) fn node_at(state: &State, rank: Reverse<u32>) -> NodeId {
    state.world.order()[rank.0 as usize]
}
