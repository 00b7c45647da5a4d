use crate::model::{Model, NO_NODE};
use crate::random::Random;

/// The maximum number of pairs of a kind and a node that are checked. That takes a few hundredths of a second.
const MAX_PAIRS: usize = 1 << 22;

/// The feasible destination nodes of each replica kind, assuming that all other replicas move away. Transient resources stay allocated on a
/// replica's initial node.
#[derive(Debug)]
pub(super) struct FeasibleNodes {
    /// The possible nodes of all kinds, kind by kind. Empty if there are too many pairs; every node then counts as possible.
    nodes: Vec<u32>,
    /// The start of each kind's nodes in `nodes`, and the end of the last.
    bounds: Vec<usize>,
    /// The feasibility matrix, by kind and node.
    holds: Vec<bool>,
    /// The number of nodes.
    all: usize,
}

impl FeasibleNodes {
    /// Finds the possible nodes of each kind, unless there are more than `max_pairs` pairs of a kind and a node.
    pub(super) fn new(model: &Model<'_>, max_pairs: usize) -> Self {
        let all = model.nodes;
        let mut possible = Self { nodes: Vec::new(), bounds: Vec::new(), holds: Vec::new(), all };
        let kinds = model.problem.kinds.len();
        if kinds * all > MAX_PAIRS.min(max_pairs) {
            return possible;
        }
        let available = available(model);
        possible.bounds.push(0);
        for kind in 0..kinds {
            let need = model.need(kind);
            for node in 0..all as u32 {
                let available = &available[node as usize * model.resources..][..model.resources];
                let holds = available.iter().zip(need).all(|(available, need)| available >= need || *need == 0);
                let holds = holds && model.allows(kind, node);
                possible.holds.push(holds);
                if holds {
                    possible.nodes.push(node);
                }
            }
            possible.bounds.push(possible.nodes.len());
        }
        possible
    }

    /// Returns a random node that could hold a replica of the kind, if there is one.
    #[inline]
    pub(super) fn draw(&self, kind: usize, random: &mut Random) -> Option<u32> {
        if self.bounds.is_empty() {
            return Some(random.below(self.all) as u32);
        }
        let nodes = &self.nodes[self.bounds[kind]..self.bounds[kind + 1]];
        (!nodes.is_empty()).then(|| nodes[random.below(nodes.len())])
    }

    /// True if the node could hold a replica of the kind.
    #[inline]
    pub(super) fn holds(&self, kind: usize, node: u32) -> bool {
        self.holds.get(kind * self.all + node as usize).is_none_or(|holds| *holds)
    }
}

/// Returns the maximum capacity available to incoming replicas, by node and resource.
fn available(model: &Model<'_>) -> Vec<i64> {
    let problem = model.problem;
    let mut available: Vec<i64> = problem.nodes.iter().flat_map(|node| node.capacity.iter().copied()).collect();
    for (replica, start) in (0..).zip(&model.start) {
        if *start == NO_NODE {
            continue;
        }
        let available = &mut available[*start as usize * model.resources..][..model.resources];
        let need = model.need(model.kind(replica));
        for ((available, need), resource) in available.iter_mut().zip(need).zip(&problem.resources) {
            if resource.transient {
                *available -= need;
            }
        }
    }
    available
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Node, Problem, Replica, Resource, Service};

    /// Creates two nodes with 10 units of a transient resource. A replica that started on the first one holds 6 of them there.
    fn problem() -> Problem {
        let node = || Node { capacity: [10].into(), soft_capacity: [10].into(), size: 1_000_000 };
        let kind = |need| Kind { need: [need].into(), ..Kind::default() };
        Problem {
            resources: vec![Resource { transient: true, load_weight: 0, fills: false }],
            nodes: vec![node(), node()],
            kinds: vec![kind(6), kind(5), kind(11)],
            services: vec![Service::default()],
            replicas: vec![Replica { kind: 0, start: Some(0), movable: true }],
            ..Problem::default()
        }
    }

    #[test]
    fn leaves_out_nodes_that_could_never_hold_a_replica() {
        let problem = problem();
        let possible = FeasibleNodes::new(&Model::new(&problem), usize::MAX);
        let mut random = Random::new(1);
        let mut drawn =
            |kind| (0..50).map(|_| possible.draw(kind, &mut random)).collect::<std::collections::BTreeSet<_>>();
        assert!(drawn(0).into_iter().eq([Some(1)]));
        assert!(drawn(1).into_iter().eq([Some(1)]));
        assert!(drawn(2).into_iter().eq([None]));
        assert_eq!([0, 1].map(|node| possible.holds(0, node)), [false, true]);
    }

    #[test]
    fn takes_any_node_where_a_check_is_not_worth_it() {
        let problem = problem();
        let possible = FeasibleNodes::new(&Model::new(&problem), 5);
        assert!(possible.draw(2, &mut Random::new(1)).is_some());
        assert!(possible.holds(2, 0));
    }
}
