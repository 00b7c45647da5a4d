use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use icefield_plan::{NetworkReplica, NodeNetwork};
use icefield_spec::{Name, ReplicaIndex, ServiceName};
use serde::{Deserialize, Serialize};

/// The desired state of a node's datapath: the servers' view, and what only the node knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatapathConfig {
    /// The node's view of the cluster network.
    pub network: Arc<NodeNetwork>,
    /// The replicas that get the traffic of each service's virtual address.
    pub backends: BTreeMap<ServiceName, BTreeSet<ReplicaIndex>>,
    /// The addresses of the nodes that are known by a host name.
    pub resolved: BTreeMap<String, IpAddr>,
    /// The Unix users of the node's plain programs.
    pub users: HostUsers,
    /// The containers and virtual machines that run on the node, by address.
    pub running: BTreeMap<Ipv4Addr, RunningSandbox>,
    /// The declared ports that processes outside the cluster have bound. The policy leaves them alone.
    pub occupied: BTreeSet<u16>,
    /// The port of the agent's API.
    pub agent_port: u16,
    /// The file with the WireGuard private key, in Base64.
    pub key_file: PathBuf,
    /// The last known endpoints of peers behind NAT. After a reboot, this node would otherwise wait for their next handshake.
    pub inbound_endpoints: BTreeMap<Name, SocketAddr>,
    /// The former [`Self::nat_targets`]. UDP has no end of a connection, so their flows are deleted.
    pub stale_targets: BTreeSet<Ipv4Addr>,
}

/// A container or virtual machine that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningSandbox {
    /// Its service. While it terminates, the servers may already have given its address to another.
    pub service: ServiceName,
    /// Its host ports. It has bound the published ones; redirecting any other could take it from a program of the host.
    pub ports: BTreeSet<u16>,
}

/// The UIDs that identify workloads on the host's network. Other users, such as root, are not restricted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostUsers {
    /// The UIDs of each service.
    pub services: BTreeMap<ServiceName, Vec<RangeInclusive<u32>>>,
    /// The ranges from which workloads get their UIDs. One that belongs to no service or namespace reaches only public ports.
    pub reserved: Vec<RangeInclusive<u32>>,
    /// The UID with which the agent connects to the log sinks of each namespace.
    pub requests: BTreeMap<Name, u32>,
    /// The UID of the mesh proxy, which enforces the policy itself.
    pub mesh_proxy: Option<u32>,
}

impl DatapathConfig {
    /// Returns the IP address for the address or host name of a node.
    pub fn resolve(&self, host: &str) -> Option<IpAddr> {
        host.parse().ok().or_else(|| self.resolved.get(host).copied())
    }

    /// Returns the replicas behind the virtual address of a service.
    pub fn backends_of(&self, service: &ServiceName) -> impl Iterator<Item = &NetworkReplica> {
        let indexes = self.backends.get(service);
        let replicas = self.network.services.get(service).into_iter().flat_map(|service| &service.replicas);
        replicas.filter(move |replica| {
            !replica.terminating && indexes.is_some_and(|indexes| indexes.contains(&replica.index))
        })
    }

    /// Returns the addresses to which virtual addresses and published ports lead.
    pub fn nat_targets(&self) -> BTreeSet<Ipv4Addr> {
        let backends = self.backends.keys().flat_map(|service| self.backends_of(service));
        backends.map(|replica| self.target(replica)).chain(self.running.keys().copied()).collect()
    }

    /// Returns the address to which this node sends packets for a replica.
    pub(crate) fn target(&self, replica: &NetworkReplica) -> Ipv4Addr {
        if replica.ip.is_none() && self.network.is_local(replica) {
            self.listen_address()
        } else {
            replica.cluster_address()
        }
    }

    /// Returns the IPv4 address on which the node's plain programs listen.
    pub(crate) fn listen_address(&self) -> Ipv4Addr {
        match self.resolve(&self.network.node.host) {
            Some(IpAddr::V4(address)) if !address.is_loopback() => address,
            _ => self.network.node.subnet.addr(),
        }
    }
}
