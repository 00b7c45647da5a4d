//! The names of the cluster network, as the agent passes them to its DNS servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use icefield_plan::Endpoint;
use icefield_spec::{Name, ReplicaIndex, ServiceName};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::forward::Forward;

/// All names that the replicas of one node can resolve.
///
/// Unknown fields are ignored, because a replica's DNS server outlives upgrades of the agent that writes the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameTable {
    /// The cluster's name.
    pub cluster: Name,
    /// The address of `host.docker.internal` and `host.containers.internal`.
    pub node_address: Ipv4Addr,
    /// The range of the cluster network. Reverse lookups in it are never forwarded.
    pub range: Ipv4Net,
    /// The resolvers for all other names.
    pub forward: Forward,
    /// The agent's own DNS server. It is never used as an upstream, because it stops with the agent.
    pub agent: Option<SocketAddr>,
    /// The services that at least one replica on the node may call.
    pub services: BTreeMap<ServiceName, ServiceRecords>,
}

/// The names and addresses of one service in the cluster network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecords {
    /// The address of the service's name. Without one, the name resolves to the addresses of `endpoints`.
    pub virtual_address: Option<Ipv4Addr>,
    /// True if the virtual address has other port numbers than the replicas, so that even an only replica must call itself there.
    pub translates_ports: bool,
    /// Further names, such as `job_queue` or `queue.example.test`. Their case is ignored.
    pub aliases: BTreeSet<String>,
    /// The replicas that receive traffic, for SRV records. Their addresses must be IP addresses.
    pub endpoints: Vec<Endpoint>,
    /// The addresses for the names of replicas, ready or not. A replica that is missing here has its endpoint's address.
    pub replicas: BTreeMap<ReplicaIndex, Ipv4Addr>,
    /// The services on this node that may resolve the names. A service can always resolve its own.
    pub callers: BTreeSet<ServiceName>,
}
