mod service_rules;

pub(crate) use service_rules::{Bound, Pair, ServiceRules, Step};

use crate::Problem;

/// The sentinel node index of an unplaced replica, and the start node of a new one.
pub(crate) const NO_NODE: u32 = u32::MAX;

/// A problem preprocessed for the search: flat vectors, with all derived values precomputed.
#[derive(Debug)]
pub(crate) struct Model<'p> {
    pub(crate) problem: &'p Problem,
    pub(crate) resources: usize,
    pub(crate) nodes: usize,
    /// The cost of a unit above the soft capacity, by resource.
    pub(crate) weight: Vec<i64>,
    /// The resource requests, by kind and resource.
    need: Vec<i64>,
    /// The non-transient resource requests, by kind and resource. Transient resources stay allocated on a replica's initial node even after
    /// it moves.
    non_transient_need: Vec<i64>,
    /// An all-zero resource request.
    pub(crate) zero_need: Vec<i64>,
    /// Capacity minus soft capacity, by node and resource.
    pub(crate) margin: Vec<i64>,
    pub(crate) kind_of: Vec<u32>,
    pub(crate) service_of: Vec<u32>,
    pub(crate) start: Vec<u32>,
    /// The cost of a moved replica without that of the distance, by kind.
    move_cost: Vec<i64>,
    pub(crate) service_move: i64,
    pub(crate) rules: Vec<ServiceRules>,
    /// The label and the number of replicas of each tally.
    pub(crate) tallies: Vec<(u32, u32)>,
    /// The domains, by label and node.
    domain_of: Vec<u32>,
    pub(crate) fills: bool,
    pub(crate) balances: bool,
    pub(crate) gains: bool,
    pub(crate) exclusive: bool,
}

impl<'p> Model<'p> {
    /// Creates the model of a problem that has been checked.
    pub(crate) fn new(problem: &'p Problem) -> Self {
        let resources = problem.resources.len();
        let nodes = problem.nodes.len();
        let need: Vec<i64> = problem.kinds.iter().flat_map(|kind| kind.need.iter().copied()).collect();
        let transient = problem.resources.iter().map(|resource| resource.transient).cycle();
        let non_transient_need =
            need.iter().zip(transient).map(|(need, transient)| if transient { 0 } else { *need }).collect();
        let margin = |node: &crate::Node| -> Vec<i64> {
            node.capacity
                .iter()
                .zip(&node.soft_capacity)
                .map(|(capacity, soft_capacity)| capacity - soft_capacity)
                .collect()
        };
        let kind_of: Vec<u32> = problem.replicas.iter().map(|replica| replica.kind).collect();
        let service_of: Vec<u32> = problem.kinds.iter().map(|kind| kind.service).collect();
        let mut sizes = vec![0; problem.services.len()];
        kind_of.iter().for_each(|kind| sizes[service_of[*kind as usize] as usize] += 1);
        let mut tallies = Vec::new();
        let rules = service_rules::all(problem, &sizes, &mut tallies);
        Self {
            problem,
            resources,
            nodes,
            weight: problem.resources.iter().map(|resource| resource.load_weight).collect(),
            need,
            non_transient_need,
            zero_need: vec![0; resources],
            margin: problem.nodes.iter().flat_map(margin).collect(),
            kind_of,
            service_of,
            start: problem.replicas.iter().map(|replica| replica.start.unwrap_or(NO_NODE)).collect(),
            move_cost: problem.kinds.iter().map(|kind| problem.moves.replica * kind.move_cost).collect(),
            service_move: problem.moves.service,
            rules,
            tallies,
            domain_of: problem.labels.iter().flat_map(|label| label.domain_of.iter().copied()).collect(),
            fills: problem.fill_scale != 0 && problem.kinds.iter().any(|kind| kind.fill != 0),
            balances: problem.balances.iter().any(|balance| balance.weight != 0),
            gains: problem.kinds.iter().any(|kind| !kind.gains.is_empty()),
            exclusive: problem.kinds.iter().any(|kind| !kind.exclusive.is_empty()),
        }
    }

    #[inline]
    pub(crate) fn kind(&self, replica: u32) -> usize {
        self.kind_of[replica as usize] as usize
    }

    #[inline]
    pub(crate) fn service(&self, replica: u32) -> usize {
        self.service_of[self.kind(replica)] as usize
    }

    /// Returns the resource requests of a replica of this kind.
    #[inline]
    pub(crate) fn need(&self, kind: usize) -> &[i64] {
        &self.need[kind * self.resources..][..self.resources]
    }

    /// Returns the additional resources allocated on `node` if the replica is placed there.
    #[inline]
    pub(crate) fn added_allocation(&self, replica: u32, node: u32) -> &[i64] {
        let from = if self.start[replica as usize] == node { &self.non_transient_need } else { &self.need };
        &from[self.kind(replica) * self.resources..][..self.resources]
    }

    #[inline]
    pub(crate) fn domain(&self, label: u32, node: u32) -> u32 {
        self.domain_of[label as usize * self.nodes + node as usize]
    }

    #[inline]
    pub(crate) fn allows(&self, kind: usize, node: u32) -> bool {
        self.problem.kinds[kind].allowed.as_ref().is_none_or(|allowed| allowed.contains(node))
    }

    /// Returns the preference score of a replica of this kind on the node, which is subtracted from the cost.
    pub(crate) fn gain(&self, kind: usize, node: u32) -> i64 {
        let gains = self.problem.kinds[kind].gains.iter();
        gains.filter(|gain| self.domain(gain.label, node) == gain.domain).map(|gain| gain.points).sum()
    }

    /// True if placing the replica on `node` counts as a move from its initial node.
    #[inline]
    pub(crate) fn has_moved(&self, replica: u32, node: u32) -> bool {
        let start = self.start[replica as usize];
        start != NO_NODE && start != node
    }

    /// Returns the cost of the replica's move from its start to `node`.
    #[inline]
    pub(crate) fn move_cost(&self, replica: u32, node: u32) -> i64 {
        if !self.has_moved(replica, node) {
            return 0;
        }
        let moves = &self.problem.moves;
        let start = self.start[replica as usize] as usize;
        let distance = moves.distance.as_ref().map_or(0, |distance| distance[start * self.nodes + node as usize]);
        self.move_cost[self.kind(replica)] + moves.node * distance
    }

    /// Returns the utilization of the node's dominant resource, in millionths. `using` returns the usage of a resource.
    pub(crate) fn share(&self, node: u32, using: impl Fn(usize) -> i64) -> i64 {
        let capacity = self.problem.nodes[node as usize].capacity.iter().enumerate();
        let full = capacity.filter(|(r, capacity)| **capacity > 0 && self.problem.resources[*r].fills);
        full.map(|(r, capacity)| millionths(using(r), *capacity)).max().unwrap_or(0)
    }

    /// Returns the term that a replica of the kind adds to the sum in [`Problem::fill_scale`].
    pub(crate) fn fill(&self, kind: usize, node: u32) -> i64 {
        match self.problem.kinds[kind].fill {
            0 => 0,
            fill => fill * self.share(node, |r| self.need(kind)[r]),
        }
    }
}

fn millionths(using: i64, capacity: i64) -> i64 {
    match using.checked_mul(1_000_000) {
        Some(product) => product / capacity,
        None => (i128::from(using) * 1_000_000 / i128::from(capacity)) as i64,
    }
}
