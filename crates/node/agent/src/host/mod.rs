//! The changes that an installed agent makes to its machine: it registers as a name server, and closes replicas' ports to the outside.

mod firewall;
mod metadata;
mod resolv_conf;
mod resolved;
mod sshd;

pub(crate) use firewall::{FirewallReconciler, FirewallState, NodePorts};
pub(crate) use metadata::metadata_rules;
pub(crate) use resolv_conf::maintain_nameserver_entry;
pub(crate) use sshd::sshd_ports;

/// The parts of its machine's configuration that an agent manages.
#[derive(Debug, Clone, Default)]
pub struct HostConfig {
    /// The file in which the agent's DNS server is kept as the first name server, usually `/etc/resolv.conf`. That server must
    /// listen on port 53.
    pub resolv_conf: Option<std::path::PathBuf>,
    /// True if only other nodes may connect to replicas, except at public ports. It needs root and `nft`.
    pub firewall: bool,
    /// True to block services from the cloud metadata service. It needs root and `nft`.
    pub blocks_metadata: bool,
}

/// True for a node with a loopback address, which shares its machine and its firewall with other nodes.
pub(crate) fn shares_machine(address: &str) -> bool {
    address.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
}
