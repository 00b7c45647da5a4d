use std::collections::HashMap;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_cluster::view::ClosureDistribution;
use icefield_spec::Timestamp;

/// The cached distribution orders, by the closure's store path hash.
pub(crate) type DistributionOrders = HashMap<String, DistributionOrder>;

/// A snapshot of the order in which nodes fetch a Nix closure from each other.
pub(crate) struct DistributionOrder {
    pub(crate) computed_at: Timestamp,
    /// The cluster state version from which the order was computed.
    pub(crate) version: StateVersion,
    pub(crate) distribution: Arc<ClosureDistribution>,
}
