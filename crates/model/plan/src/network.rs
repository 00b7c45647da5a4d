//! A node's view of the cluster network.
//!
//! It changes whenever a replica that the node may talk to moves, so it is not part of the node config and starts no generation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use icefield_spec::{ClusterNetwork, Egress, Name, PortRange, Protocols, ReplicaIndex, ServiceDns, ServiceName};
use ipnet::Ipv4Net;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The part of the cluster network that concerns one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeNetwork {
    /// The settings of the cluster.
    pub settings: ClusterNetwork,
    /// The node whose view this is.
    pub node: Arc<NetworkNode>,
    /// The services and jobs on the node, those that they may call, and those that may call them.
    pub services: BTreeMap<ServiceName, Arc<NetworkService>>,
    /// The nodes that it exchanges traffic with, by name.
    pub peers: BTreeMap<Name, Peer>,
    /// The agents behind NAT, by the TCP port that leads to them. Empty unless this node is the relay.
    pub relayed_agents: BTreeMap<u16, SocketAddrV4>,
    /// The private ports of the whole cluster, each with the addresses of the nodes that have them. Workloads reach them only
    /// through `services`.
    pub private_ports: Arc<BTreeMap<PortRange, BTreeSet<String>>>,
    /// The public ports of the whole cluster, each with the addresses of the nodes and the floating IPs that have them. Without a
    /// grant, namespaces reach no other port of a node.
    pub public_ports: Arc<BTreeMap<u16, BTreeSet<String>>>,
    /// The egress policies of the namespaces on the node, where they are not the default.
    pub egress: BTreeMap<Name, Egress>,
}

/// A member of the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkNode {
    /// The node's name.
    pub name: Name,
    /// Its IP address or host name outside the cluster network.
    pub host: String,
    /// Its cluster address, with the prefix length of its subnet.
    #[schemars(with = "String")]
    pub subnet: Ipv4Net,
    /// The way in which it is connected.
    pub link: NodeLink,
}

/// The facts about a node's connection that its agent reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeLink {
    /// Its WireGuard public key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<WireguardKey>,
    /// True if the node cannot change the host's network, as without root. Only its sandboxes are in the cluster network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub user_mode: bool,
    /// True if others cannot connect to the node's address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub behind_nat: bool,
}

/// A WireGuard public key in Base64.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
pub struct WireguardKey(String);

/// The error for a text that `wg` would not accept as a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid WireGuard key: expected 32 bytes in Base64")]
pub struct InvalidWireguardKey;

/// Another node, and the way to its subnet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Peer {
    /// The other node.
    pub node: Arc<NetworkNode>,
    /// The transport.
    pub path: PeerPath,
    /// True if the cluster knows that the peer is down, so that a broken tunnel is no news.
    pub lost: bool,
}

/// The transport to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PeerPath {
    /// A plain route through the peer's address.
    Direct,
    /// WireGuard to the peer's address.
    Tunnel,
    /// WireGuard, initiated by the peer from behind its NAT.
    Inbound,
    /// WireGuard to the named peer, which forwards the packets.
    Relayed(Name),
}

/// A service or job in the cluster network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkService {
    /// Its names; absent for a job, and for a service that was removed.
    pub dns: Option<ServiceDns>,
    /// Its virtual address, if it has one.
    pub virtual_address: Option<Ipv4Addr>,
    /// The placed replicas, ready or not, followed by the terminating ones.
    pub replicas: Vec<NetworkReplica>,
    /// True if its whole namespace may call it.
    pub open_to_namespace: bool,
    /// The other callers, each with the one port that it may call, or with none for all ports. A service may always call itself.
    pub callers: BTreeSet<(ServiceName, Option<Name>)>,
    /// True if the mesh addresses its replicas by their host ports.
    pub in_mesh: bool,
    /// True if other services must call it through the mesh.
    pub mesh_only: bool,
}

/// A replica in the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkReplica {
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The node that it runs on.
    pub node: Arc<NetworkNode>,
    /// Its own address; absent if it uses the network of its node.
    pub ip: Option<Ipv4Addr>,
    /// Its declared ports, by name.
    pub ports: BTreeMap<Name, ReplicaPort>,
    /// True if it is no longer placed here, but may still be finishing its requests.
    pub terminating: bool,
}

/// A declared port of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaPort {
    /// The number that the program listens on.
    pub listen: u16,
    /// The number that is reserved on the node.
    pub host: u16,
    /// TCP, UDP or both.
    pub protocols: Protocols,
    /// True if anybody may connect to it.
    pub public: bool,
}

impl NodeNetwork {
    /// Returns all replicas of all services in the view.
    pub fn replicas(&self) -> impl Iterator<Item = (&ServiceName, &NetworkReplica)> {
        self.services.iter().flat_map(|(name, service)| service.replicas.iter().map(move |replica| (name, replica)))
    }

    /// Returns the replicas on the node itself.
    pub fn local_replicas(&self) -> impl Iterator<Item = (&ServiceName, &NetworkReplica)> {
        self.replicas().filter(|(_, replica)| self.is_local(replica))
    }

    /// True if `replica` is on the node itself.
    pub fn is_local(&self, replica: &NetworkReplica) -> bool {
        replica.node.name == self.node.name
    }
}

impl NetworkService {
    /// True if `caller` may reach some port of this service, which is called `name`.
    pub fn admits(&self, name: &ServiceName, caller: &ServiceName) -> bool {
        caller == name
            || self.open_to_namespace && caller.namespace() == name.namespace()
            || self.callers.iter().any(|(allowed, _)| allowed == caller)
    }
}

impl NetworkReplica {
    /// Returns its address in the cluster network: its own, or else that of its node.
    pub fn cluster_address(&self) -> Ipv4Addr {
        self.ip.unwrap_or(self.node.subnet.addr())
    }
}

impl NodeLink {
    /// True if the node has reported nothing.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl TryFrom<String> for WireguardKey {
    type Error = InvalidWireguardKey;

    fn try_from(text: String) -> Result<Self, InvalidWireguardKey> {
        match data_encoding::BASE64.decode(text.as_bytes()).map(<[u8; 32]>::try_from) {
            Ok(Ok(bytes)) => Ok(bytes.into()),
            _ => Err(InvalidWireguardKey),
        }
    }
}

impl From<[u8; 32]> for WireguardKey {
    fn from(bytes: [u8; 32]) -> Self {
        Self(data_encoding::BASE64.encode(&bytes))
    }
}

impl fmt::Display for WireguardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
