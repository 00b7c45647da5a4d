use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::SecretName;

/// An address that follows a healthy replica of a gateway. The gateway's nodes elect its holder by VRRP (RFC 9568).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIp {
    /// The IPv4 or IPv6 address.
    pub address: IpAddr,
    /// The interface that gets the address. The default is the one with the node's own address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The command with which the holder tells a cloud to route the address to it; empty for none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hook: Vec<String>,
    /// The hook's environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The hook's environment variables whose values are secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_env: BTreeMap<String, SecretName>,
}

impl FloatingIp {
    /// The maximum number of a gateway's nodes that take part in the election.
    pub const MAX_PEERS: usize = 16;

    /// Creates one on the default interface, without a hook.
    pub const fn new(address: IpAddr) -> Self {
        Self { address, interface: None, hook: Vec::new(), env: BTreeMap::new(), secret_env: BTreeMap::new() }
    }

    /// Returns the VRRP virtual router ID: the last byte of the address, or 255 for 0, which is not a valid ID.
    pub const fn router_id(&self) -> u8 {
        let last = match self.address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        if last == 0 { u8::MAX } else { last }
    }
}
