use std::net::IpAddr;

use icefield_spec::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// An agent's report about a floating IP that its node may hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingIpReport {
    /// The floating address.
    pub address: IpAddr,
    /// True if an interface of the node has the address.
    pub held: bool,
    /// The reason why the node cannot take the address, or why its hook has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Line>,
}

/// The status of a gateway's floating IP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingIpStatus {
    /// The floating address.
    pub address: IpAddr,
    /// The reachable nodes that report holding it. There should be exactly one.
    pub holders: Vec<Name>,
}
