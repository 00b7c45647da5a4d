use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Amount, Millis, Percent};

/// The settings that apply to the placement of all services.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Policy {
    /// Resources that a replica occupies on both nodes while it moves from one to the other.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub transient: BTreeSet<String>,
    /// Pairs of resources that should be left free on a node in proportion to each other.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub balance: Vec<Balance>,
    /// Resources for which replicas may use a node's reserve, at a cost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub soft_reserve: Vec<SoftReserve>,
    /// The policy for nodes that show signs of failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub risks: Option<RiskPolicy>,
    /// Automatic rebalancing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<RebalanceRule>,
    /// The percentage of the time for which right-sizing may leave nodes short of CPU; by default 0.1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_overload: Option<Percent>,
}

/// Settings for running `icefield cluster rebalance` automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceRule {
    /// The time between two plans. Each reserves capacity for the load that is expected within twice this time.
    pub interval: Millis,
    /// The minimum cost reduction in points, unless the moves free capacity for reservations.
    pub min_gain: u32,
    /// The solvers that look for the plan.
    pub solver: SolverChoice,
}

impl RebalanceRule {
    /// The shortest and the longest time between two plans.
    pub const INTERVAL: std::ops::RangeInclusive<Millis> = Millis::new(10_000)..=Millis::new(12 * 3_600_000);
}

/// The solvers that look for a better layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SolverChoice {
    /// Runs all solvers in parallel and picks the best valid placement.
    Auto,
    /// Simulated annealing on the layout itself, which wins all measured comparisons.
    #[default]
    Search,
    /// Simulated bifurcation on Ising models of parts of the layout.
    Bifurcation,
}

impl SolverChoice {
    /// All choices, by name.
    pub const ALL: [(&'static str, Self); 3] =
        [("auto", Self::Auto), ("search", Self::Search), ("bifurcation", Self::Bifurcation)];
}

/// The policy for nodes that show signs of failing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RiskPolicy {
    /// Nodes at risk of failing are only reported.
    Report,
    /// Nodes at risk of failing are reported, and traffic and replicas are moved off them.
    Avoid,
}

/// Soft rule against stranded resources: penalizes free `resource` on a node unless enough `with` is free there too.
///
/// Amounts are in cores, GiB, or units of a countable resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Balance {
    /// The resource that can become stranded: `"cpu"`.
    pub resource: String,
    /// The second resource, without which free capacity of `resource` is stranded: `"memory"`.
    pub with: String,
    /// The amount of `with` that should be free for each free unit of `resource`. If `with` is `"cpu"`, in millicores.
    pub amount: Amount,
    /// The cost, in points, of each free unit of `resource` that has no free `with` to go with it.
    pub weight: u32,
}

/// Soft rule: replicas may use the part of a resource that nodes keep in reserve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SoftReserve {
    /// The resource's name.
    pub resource: String,
    /// The cost, in points, of each core, GiB or unit used from the reserve.
    pub weight: u32,
}

impl Policy {
    /// The highest weight.
    pub const MAX_WEIGHT: u32 = 10_000;

    /// Returns [`Self::max_overload`] as a fraction.
    pub fn overload_target(&self) -> f64 {
        self.max_overload.map_or(0.001, Percent::fraction)
    }
}
