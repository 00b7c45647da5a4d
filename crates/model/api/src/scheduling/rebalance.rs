use std::collections::BTreeMap;

use icefield_plan::Change;
use icefield_spec::{Millis, Name, ServiceName, Size, SolverChoice, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::StateVersion;

/// A request to search for a better placement.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RebalanceRequest {
    /// The time to search, in seconds: from 1 to [`Self::MAX_SECONDS`]; 5 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
    /// The maximum number of replicas that may move; by default a tenth of the placed ones, but at least 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moves: Option<u32>,
    /// The solvers; `search` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub solver: Option<SolverChoice>,
    /// The horizon for reserving capacity for forecast replicas: at most [`Self::MAX_HORIZON`]; none by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ahead: Option<Millis>,
}

impl RebalanceRequest {
    /// The longest search, in seconds.
    pub const MAX_SECONDS: u64 = 60;
    /// The maximum reservation horizon: a day.
    pub const MAX_HORIZON: Millis = Millis::new(24 * 3_600_000);
}

/// Requests the placement problem, to solve it outside the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RebalanceProblemRequest {
    /// The horizon for reserving capacity for forecast replicas: at most a day; none by default.
    pub ahead: Millis,
}

/// The placement problem in the form that the servers' own solvers get.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(bound = "")]
pub struct RebalanceProblem<P = Box<serde_json::value::RawValue>> {
    /// The schema version of the response.
    pub schema: u32,
    /// The inputs that the problem was made from. Send them back with a layout.
    pub basis: ProblemBasis,
    /// The nodes, replicas, rules and costs, all by index. The type `Problem` of the crate `icefield-optimizer` defines the fields.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub problem: P,
    /// The current layout: for each of `problem.replicas`, an index into `problem.nodes`, or null if it is unplaced.
    pub layout: Vec<Option<u32>>,
}

/// The inputs that determine which replica and which node each index of a problem stands for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProblemBasis {
    /// The version of the state. A layout is rejected if the spec, the nodes or the placement have changed since then.
    pub version: StateVersion,
    /// The forecast horizon.
    pub ahead: Millis,
    /// The number of further replicas that each service is forecast to need. They are part of the problem.
    pub expected: BTreeMap<ServiceName, u32>,
}

/// A layout from an external solver, for the servers to check and to turn into a proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceLayout {
    /// The basis of the problem that was solved.
    pub basis: ProblemBasis,
    /// The solver's name, which the reasons of the moves mention.
    pub solver: Name,
    /// For each replica of the problem, the index of its node, or null if it stays unplaced.
    pub layout: Vec<Option<u32>>,
    /// The maximum number of replicas that may move; by default a tenth of the placed ones, but at least 10. Beyond it, the moves that gain
    /// least are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<u32>,
}

/// A proposal for a better layout. Nothing moves until it is started.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceProposal {
    /// The schema version of the response.
    pub schema: u32,
    /// The cluster state version that the proposal was computed from.
    pub version: StateVersion,
    /// The cost of the current layout, in points.
    pub before: f64,
    /// The cost of the proposed layout, in points.
    pub after: f64,
    /// The changes; empty if no better layout was found.
    pub changes: Vec<Change>,
    /// The capacity reserved for forecast replicas after the changes. Both costs include these replicas.
    #[serde(default)]
    pub reservations: Vec<Reservation>,
    /// The number of forecast replicas for which there is no capacity.
    #[serde(default)]
    pub unreserved: u32,
    /// The result of each solver.
    #[serde(default)]
    pub solvers: Vec<SolverOutcome>,
    /// The measurements used to compute the proposal.
    #[serde(default)]
    pub measured: MeasuredInputs,
}

/// The result of one solver.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SolverOutcome {
    /// The solver's name.
    pub solver: String,
    /// The cost of its layout, in points; absent if the checker has rejected it.
    pub cost: Option<f64>,
    /// The number of replicas that its layout moves.
    pub moves: u32,
    /// True if its layout is the proposed one.
    pub won: bool,
}

/// The numbers of measurements that a proposal has taken into account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct MeasuredInputs {
    /// The number of services with measured CPU usage.
    pub usage: u32,
    /// The services with measured traffic.
    pub traffic: u32,
    /// The nodes that are avoided for their risk of failing.
    pub risks: u32,
    /// The services that are expected to need more replicas.
    pub forecasts: u32,
}

/// Capacity reserved on a node for one replica that a service is forecast to need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// The service that capacity is reserved for.
    pub service: ServiceName,
    /// The node on which capacity is reserved.
    pub node: Name,
    /// The reserved resources.
    pub size: Size,
    /// The expiry, in Unix milliseconds.
    pub until: Timestamp,
}

impl Reservation {
    /// The maximum number of reservations in a cluster.
    pub const MAX: usize = 1_000;
}

/// Starts to apply a proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceStart {
    /// The proposal's version. The start is rejected if the spec, the nodes or the placement have changed since then.
    pub version: StateVersion,
    /// The proposal's changes, or some of them.
    pub changes: Vec<Change>,
    /// The proposal's reservations, or some of them. They replace the current ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<Reservation>,
}

/// Stops the rebalancing in progress, and gives up all reservations. Replicas that have moved stay where they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceStop {}

/// The response to a start or a stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The rebalancing in progress now, if there is one.
    pub rebalance: Option<RebalanceStatus>,
}

/// The progress of a rebalancing. Replicas move a few at a time, so that no service has more unavailable replicas than
/// its rollouts may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceStatus {
    /// The start time of the rebalance, in Unix milliseconds.
    pub started: Timestamp,
    /// The number of replicas to move in total.
    pub moves: u32,
    /// The number of replicas that have not moved yet.
    pub left: u32,
}
