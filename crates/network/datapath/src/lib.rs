//! A node's datapath for the cluster network. It configures the kernel, and handles no packet itself.
//!
//! The network is routed. Each replica has a /32 behind its own veth, so there is no shared segment on which it could spoof or
//! listen. The subnets of other nodes lead into a WireGuard tunnel. One nftables table translates virtual addresses and enforces
//! the policy.
//!
//! [`network_rules`] returns the nftables rules for a [`DatapathConfig`]. Once they are loaded, [`apply`] makes the rest of the current network
//! namespace match it. Both are idempotent, and leave connections alone.
//!
//! # Terminology
//!
//! - **cluster address**: a node's own address in its subnet, and the gateway of its replicas.
//! - **host address**: a node's address outside the cluster network, on which its plain programs listen.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod apply;
mod config;
mod error;
mod forwarding;
mod netlink;
mod rules;
mod tool;
mod tunnel;

use std::net::Ipv4Addr;

pub use apply::{DatapathReport, DeniedEgress, apply, network_rules, remove};
pub use config::{DatapathConfig, HostUsers, RunningSandbox};
pub use error::DatapathError;
pub use netlink::{Link, Netlink, Route};
pub use rules::{BuildAccess, NodeAddresses, build_rules};

/// The name of the nftables table that has all rules of a node, in the family `inet`.
pub const TABLE: &str = "icefield";
/// The name of the WireGuard interface.
pub const TUNNEL_INTERFACE: &str = "ice-wg";
/// The prefix of the names of all interfaces that lead to replicas.
pub const REPLICA_INTERFACE_PREFIX: &str = "ice-r";

/// Returns the name of the node's veth or tap that leads to the replica at `address`.
pub fn replica_interface(address: Ipv4Addr) -> String {
    format!("{REPLICA_INTERFACE_PREFIX}{}", address.octets()[3])
}
