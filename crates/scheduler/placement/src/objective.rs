use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_spec::{Amount, Name};

/// The goals for the whole placement, in addition to the preferences of each service. Amounts have the units of [`Host`](crate::Host) and
/// [`Demand`](crate::Demand): millicores, bytes, or a plain count. Costs are in billionths of a point.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Objective {
    /// Resources that a replica needs on both nodes while it moves from one to the other.
    pub transient: BTreeSet<String>,
    /// Resources whose reserve may be used, with the cost per unit.
    pub soft_reserve: BTreeMap<String, Weight>,
    /// Pairs of resources that should stay free in proportion on every node.
    pub balance: Vec<Balance>,
    /// The cost of moving replicas.
    pub moves: Moves,
}

impl Objective {
    /// Returns the resources that the objective mentions, each with the amount 0. Not every node must have them.
    pub(crate) fn resources(&self) -> impl Iterator<Item = (String, Amount)> {
        let pairs = self.balance.iter().flat_map(|balance| [&balance.resource, &balance.with]);
        let named = pairs.chain(self.soft_reserve.keys()).chain(&self.transient);
        named.map(|name| (name.clone(), Amount::Count(0)))
    }
}

/// A cost per unit: `factor` / 2^`shift`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Weight {
    /// The cost of 2^`shift` units.
    pub factor: u64,
    /// The right shift applied to the product; at most 62.
    pub shift: u32,
}

impl Weight {
    /// Returns the cost of `pieces` units.
    pub(crate) fn of(self, pieces: i64) -> i64 {
        self.cost_of_i128(pieces.into())
    }

    /// Same as [`Self::of`] for amounts that do not fit in 64 bits.
    pub(crate) fn cost_of_i128(self, pieces: i128) -> i64 {
        let cost = pieces.saturating_mul(self.factor.into()) >> self.shift.min(62);
        // Costs are limited to half the range, so that the difference of two costs cannot overflow.
        i64::try_from(cost).unwrap_or(i64::MAX).min(i64::MAX / 2)
    }
}

/// A cost of `weight` for each unit by which `target` × (free `resource`) exceeds `ratio` × (free `with`) on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balance {
    /// The resource that is stranded unless `with` is free too.
    pub resource: String,
    /// The resource that should be free together with `resource`.
    pub with: String,
    /// The factor of the free amount of `resource`.
    pub target: u64,
    /// The factor of the free amount of `with`.
    pub ratio: u64,
    /// The cost of each excess unit.
    pub weight: Weight,
}

/// The cost of moving replicas that are already placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moves {
    /// The cost for each point of `move_cost` of every moved replica.
    pub replica: u64,
    /// The cost for each moved replica of the service that has the most of them.
    pub service: u64,
    /// The cost for each unit of distance of every move.
    pub node: u64,
    /// The distances between nodes; `None` if distance does not matter.
    pub distance: Option<Arc<Distances>>,
}

/// A table of the distances between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distances {
    nodes: BTreeMap<Name, usize>,
    /// The distance matrix, in row-major order.
    matrix: Vec<u32>,
}

impl Distances {
    /// Creates the table from `matrix`, the row-major distances between `nodes`. Returns `None` if the dimensions do not match.
    pub fn new(nodes: impl IntoIterator<Item = Name>, matrix: Vec<u32>) -> Option<Self> {
        let nodes: BTreeMap<Name, usize> = nodes.into_iter().zip(0..).collect();
        (nodes.len() * nodes.len() == matrix.len()).then_some(Self { nodes, matrix })
    }

    /// Returns the row-major distance matrix of `nodes`. Unknown nodes have distance 0.
    pub(crate) fn between(&self, nodes: &[&Name]) -> Box<[i64]> {
        let known: Vec<Option<usize>> = nodes.iter().map(|name| self.nodes.get(*name).copied()).collect();
        let way = |from: Option<usize>, to: Option<usize>| match (from, to) {
            (Some(from), Some(to)) => i64::from(self.matrix[from * self.nodes.len() + to]),
            _ => 0,
        };
        known.iter().flat_map(|from| known.iter().map(move |to| way(*from, *to))).collect()
    }
}

impl Default for Moves {
    /// Charges one point for each point of a replica's `move_cost`, and nothing else.
    fn default() -> Self {
        Self { replica: 1_000_000_000, service: 0, node: 0, distance: None }
    }
}
