//! Floating IPs: addresses that follow a healthy replica of a gateway.
//!
//! keepalived elects the holder by unicast VRRP. A supervisor process for each address runs it only while the node's proxy serves,
//! and runs the hook while the node is the holder. The supervisor follows a config file, so failover needs neither the agent nor
//! the servers.

mod directory;
mod firewall;
mod hook;
mod keepalived;
mod supervisor;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitStatus;

pub(crate) use directory::FloatingIpDir;
pub(crate) use hook::HookConfig;
use icefield_datapath::Netlink;
use icefield_runtime::data::private::PrivateDirectoryError;
use icefield_runtime::data::record::RecordError;
use icefield_runtime::network::Ruleset;
use icefield_spec::SecretName;
use serde::{Deserialize, Serialize};
pub(crate) use supervisor::supervise;

/// The argument of the shim that runs [`supervise`].
pub(crate) const SHIM_COMMAND: &str = "floating-ip";

/// The config of a supervisor, which may be of an earlier release. It contains secrets, so it does not implement `Debug`.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FloatingIpConfig {
    pub(crate) address: IpAddr,
    pub(crate) interface: Option<String>,
    pub(crate) router_id: u8,
    pub(crate) node_address: IpAddr,
    /// All nodes of the election, including this one, by descending priority.
    pub(crate) peers: Vec<IpAddr>,
    /// The directory of the gateway's replica.
    pub(crate) replica: PathBuf,
    /// All ports of the gateway.
    pub(crate) ports: BTreeSet<u16>,
    pub(crate) http_port: Option<u16>,
    pub(crate) keepalived: PathBuf,
    pub(crate) ruleset: Ruleset,
    pub(crate) hook: Option<HookConfig>,
}

/// The reason why a node cannot hold a floating IP.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FloatingIpError {
    #[error("{0} is not installed; install the package on this node")]
    MissingPackage(&'static str),
    #[error("the agent does not run as root")]
    NotRoot,
    #[error(
        "the address is already assigned to a machine; remove it from that machine's network config, or use another"
    )]
    AddressInUse,
    #[error("VRRP needs the IP address of a local interface, but the agent has --address {0}")]
    NodeAddress(String),
    #[error("the addresses of the gateway's nodes must be all IPv4 or all IPv6")]
    MixedFamilies,
    #[error("there is no interface {0}")]
    NoInterface(String),
    #[error("the hook's secret {0} has not arrived, or is not text")]
    Secret(SecretName),
    #[error("the gateway does not respond on port {port}: {source}")]
    Unresponsive { port: u16, source: io::Error },
    #[error("cannot set up the firewall: {0}")]
    Firewall(io::Error),
    #[error("keepalived exited ({0}); see the agent's log")]
    KeepalivedExited(ExitStatus),
    #[error(transparent)]
    PrivateDirectory(#[from] PrivateDirectoryError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("cannot run keepalived: {0}")]
    Io(#[from] io::Error),
}

/// True if an interface of this machine has `address`.
fn is_assigned(address: IpAddr) -> io::Result<bool> {
    Ok(Netlink::open()?.link_with_address(address)?.is_some())
}
