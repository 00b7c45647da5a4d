use std::collections::HashMap;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_cluster::view::ClosureDistribution;
use icefield_spec::Timestamp;

/// The cached distribution orders, by the closure's store path hash.
pub(crate) type DistributionOrders = HashMap<String, DistributionOrder>;

/// The order in which nodes get a closure from each other, as it was at one time.
pub(crate) struct DistributionOrder {
    pub(crate) computed_at: Timestamp,
    /// The version of the state that it was made from.
    pub(crate) version: StateVersion,
    pub(crate) distribution: Arc<ClosureDistribution>,
}
