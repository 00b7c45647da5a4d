//! The file through which a gateway wakes services that scale to zero.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Millis, ServiceName, Timestamp};

/// The on-demand services with new or open requests. A draining worker writes the same file, so a report never revokes an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemandReport {
    /// The time of the report, by the node's clock.
    pub at: Timestamp,
    /// The requested services.
    pub services: BTreeSet<ServiceName>,
}

impl DemandReport {
    /// The file's name in the gateway's working directory.
    pub const FILE: &str = "demand.json";
    /// The interval at which the report is repeated while there are requests.
    pub const INTERVAL: Millis = Millis::new(1_000);
}
