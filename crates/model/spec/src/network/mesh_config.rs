//! The config and reports exchanged between an agent and the mesh proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Allow, DeniedCall, Name, ReplicaIndex, Revision, ServiceName};

/// The part of a [`crate::ProxyConfig`] for the mesh. It holds private keys, so it cannot be printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshConfig {
    /// The node's address, at which its replicas listen.
    pub address: String,
    /// True if the firewall redirects all connections for `targets` to one port. Otherwise the proxy listens on their virtual IPs.
    pub is_redirected: bool,
    /// See [`crate::Mesh::report_only`].
    pub report_only: bool,
    /// The certificates of the trusted CAs, as PEM.
    pub authorities: String,
    /// The services and jobs on this node that call or are called.
    pub local: BTreeMap<ServiceName, LocalService>,
    /// The virtual IPs of the services that local workloads call.
    pub targets: BTreeMap<ServiceName, MeshAddresses>,
}

/// A service or job on the proxy's node.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalService {
    /// Its certificate and private key, as PEM; empty until a server has issued one.
    pub credential: String,
    /// The service's authorization rules.
    pub allow: Vec<Allow>,
    /// The names of the replica ports exposed through the mesh, by port number.
    pub ports: BTreeMap<u16, Name>,
    /// The UIDs of its processes, except those shared with other services.
    pub users: BTreeSet<u32>,
    /// The addresses of its containers and virtual machines.
    pub containers: BTreeSet<Ipv4Addr>,
    /// The service's replica directories, which appear on the command lines of the replicas' shims.
    pub directories: BTreeSet<PathBuf>,
}

/// A service's node-local virtual IPs, which route to the node's proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshAddresses {
    /// The service-wide virtual IP. Per-replica addresses follow it.
    pub first: Ipv4Addr,
    /// The number of replicas that have an address of their own.
    pub replicas: u32,
    /// The numbers of the ports at all these addresses.
    pub ports: BTreeMap<Name, u16>,
    /// See [`crate::MeshTarget::is_balanced`].
    pub is_balanced: bool,
    /// See [`crate::MeshTarget::prefers_own_node`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefers_own_node: bool,
}

/// The state of the proxy, in a file of its working directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshReport {
    /// The hash of the [`MeshConfig`] in use.
    pub config: Option<Revision>,
    /// The reason why some addresses are not served.
    pub problem: Option<String>,
    /// The calls that no rule has allowed lately. Each kind of call is listed once.
    pub denied: Vec<DeniedCall>,
}

impl MeshReport {
    /// The name of the file.
    pub const FILE: &str = "report.json";
}

/// The traffic of one service with another that it calls through the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Flow {
    /// The calling service.
    pub caller: ServiceName,
    /// The called service.
    pub service: ServiceName,
    /// The bytes per second, in both directions together.
    pub rate: u64,
}

impl Flow {
    /// The file in which the proxy lists the largest flows of its node's callers. It is in its working directory.
    pub const FILE: &str = "traffic.json";
    /// The maximum number of flows of one node.
    pub const MAX_PER_NODE: usize = 256;
}

impl MeshConfig {
    /// Returns the address that the firewall redirects a UID's connections to. It identifies the caller to the proxy even after the caller
    /// has closed its socket. `None` if the UID is too large to encode.
    pub fn address_for_uid(user: u32) -> Option<Ipv4Addr> {
        const FIRST: u32 = Ipv4Addr::new(127, 128, 0, 1).to_bits();
        (user < (1 << 23) - 2).then(|| (FIRST + user).into())
    }
}

impl MeshAddresses {
    /// Returns a replica's virtual IP.
    pub fn of(&self, index: ReplicaIndex) -> Ipv4Addr {
        let offset = if self.is_balanced || index.get() >= self.replicas { 0 } else { index.get() + 1 };
        (self.first.to_bits() + offset).into()
    }
}
