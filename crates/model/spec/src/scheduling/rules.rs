use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Condition, ServiceName};

/// The placement rules of a service: the nodes that its replicas may run on, and those that they should.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Rules {
    /// Hard: conditions on the node's labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub require: BTreeMap<String, Condition>,
    /// Soft: nodes with these labels are preferred.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefer: Vec<Prefer>,
    /// Spreads the replicas evenly over the values of a label. Soft, but hard where limits are set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<Spread>,
    /// Hard: each replica must be near a replica of each of these services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affinity: Vec<Affinity>,
    /// Hard: no replica may be near a replica of any of these services. This applies in both directions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub anti_affinity: Vec<Affinity>,
    /// Soft: the bytes per second that all replicas together exchange with each of these services, in both directions.
    /// Traffic between nodes is a cost, which draws both services to the same nodes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub talks_to: BTreeMap<ServiceName, Bytes>,
    /// The tolerated node taints.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tolerate: Vec<String>,
    /// The choice between spreading and bin packing.
    pub layout: Layout,
    /// Soft: the cost of moving a running replica, in points. The default is a hundredth of a point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_cost: Option<u32>,
    /// Hard: gang scheduling. Pending replicas are placed all at once or not at all; running ones stay.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gang: bool,
}

impl Rules {
    /// The highest cost of moving a replica.
    pub const MAX_MOVE_COST: u32 = 10_000;
    /// The maximum traffic per second with one service.
    pub const MAX_TRAFFIC: Bytes = Bytes::new(100 << 30);
}

/// A soft rule: a node whose `label` has this `value` gains `weight` points.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Prefer {
    /// The label's name.
    pub label: String,
    /// The label's value.
    pub value: String,
    /// The points that the node gains, from -100 to 100. A negative weight makes replicas avoid the node.
    pub weight: i32,
}

/// A rule that spreads replicas evenly over the values of a label. All nodes with the same value form a domain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Spread {
    /// The label whose values are the domains.
    pub label: String,
    /// Hard: the largest number of the service's replicas in one domain. Nodes without the label get none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// Hard for new replicas: how many more replicas a domain may have than the domain with the fewest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_skew: Option<u32>,
    /// Hard: the smallest number of domains that the replicas must be in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_domains: Option<u32>,
    /// Soft: the cost, in points, that each replica in a domain adds for the next replica there. The default is 128 for
    /// a service's first spread, 64 for the second, and half as much for each further one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

impl Spread {
    /// The highest weight.
    pub const MAX_WEIGHT: u32 = 10_000;

    /// Creates a soft rule that spreads replicas evenly over the values of `label`.
    pub fn over(label: impl Into<String>) -> Self {
        Self { label: label.into(), ..Self::default() }
    }
}

/// An affinity term: a service and a topology label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Affinity {
    /// The other service, which may be the same service. In a file it is named like in `uses`; [`Spec::resolve`](crate::Spec::resolve)
    /// puts the full name here.
    pub service: ServiceName,
    /// The topology label: nodes with the same value count as co-located (`"node"`, `"zone"`).
    #[serde(default = "Affinity::same_node")]
    pub label: String,
}

impl Affinity {
    /// Returns the topology label for co-location on the same node.
    pub fn same_node() -> String {
        "node".into()
    }
}

/// The way in which a service's replicas fill the nodes, as far as no other rule decides it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Layout {
    /// Spreads load evenly over all nodes.
    #[default]
    Balanced,
    /// Bin-packs replicas, so that some nodes stay empty.
    Packed,
    /// Has no preference.
    Any,
}
