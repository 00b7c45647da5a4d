//! The network settings of one run of a replica.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use icefield_spec::{ContainerOptions, Name, Port, Run};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::listeners::{Exposure, PortMapping, Transport};
use super::{NodeNamespace, slirp};
use crate::StartError;
use crate::context::Context as _;
use crate::driver::sandbox::{host_name, text};
use crate::driver::{DriverHost, Launch};
use crate::launch::LaunchSpec;

/// A replica's place in the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The replica's own address.
    pub address: Ipv4Addr,
    /// The cluster address of its node.
    pub gateway: Ipv4Addr,
    /// The range of all addresses of the cluster network.
    pub range: Ipv4Net,
    /// The MTU of the replica's interface, in bytes.
    pub mtu: u32,
    /// The node's private namespace; `None` in host mode.
    pub namespace: Option<NodeNamespace>,
    /// The world-readable file from which the replica's DNS server responds.
    pub names: PathBuf,
}

impl Attachment {
    /// True if the host has no route to the replica.
    pub(crate) const fn is_user_mode(&self) -> bool {
        self.namespace.is_some()
    }

    /// Gains the permission to change the node's network, by joining its user namespace. The caller must have only one thread.
    pub(crate) fn join_user_namespace(&self) -> io::Result<()> {
        self.namespace.iter().try_for_each(|node| node.join("user"))
    }

    /// Moves the calling thread from the host's network namespace into the node's.
    pub(super) fn join_network_namespace(&self) -> io::Result<()> {
        self.namespace.iter().try_for_each(|node| node.join("net"))
    }
}

/// The part of a launch spec for a replica with its own address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaNetwork {
    pub(crate) attachment: Attachment,
    pub(super) ports: BTreeMap<Name, PortMapping>,
    /// The command line of the shim.
    pub(crate) shim: Vec<String>,
    /// The executable search path.
    pub(crate) path: String,
}

impl ReplicaNetwork {
    /// Returns the settings for a replica; `None` if it has no address of its own.
    pub(crate) fn of(host: &DriverHost, launch: &Launch<'_>) -> Result<Option<Self>, StartError> {
        let unit = launch.unit;
        if !unit.run.has_own_network() {
            return Ok(None);
        }
        let attachment = launch.network.ok_or_else(|| StartError::retryable("the node's network is not ready"))?;
        let inner = unit.listen_ports(&launch.incarnation.ports);
        let mut ports = BTreeMap::new();
        for (name, &host) in &launch.incarnation.ports {
            let transports = match unit.ports.get(name) {
                Some(Port::Tcp(_)) => vec![Transport::Tcp],
                Some(Port::Udp(_)) => vec![Transport::Udp],
                _ => vec![Transport::Tcp, Transport::Udp],
            };
            let exposure = match unit.published(name) {
                None => Exposure::Private,
                Some(publish) if publish.loopback => Exposure::Loopback,
                Some(_) => Exposure::Public,
            };
            let inner = inner.get(name).copied().unwrap_or(host);
            ports.insert(name.clone(), PortMapping { host, inner, transports, exposure });
        }
        let shim = host.shim.iter().map(|word| text(Path::new(word))).collect();
        Ok(Some(Self { attachment: attachment.clone(), ports, shim, path: host.tool_path.clone() }))
    }

    /// Returns the settings of a run that must have its own address.
    pub(crate) fn required(spec: &LaunchSpec) -> io::Result<&Self> {
        spec.network().ok_or_else(|| io::Error::other("the replica has no network of its own"))
    }

    /// True if the replica needs a port proxy.
    pub(super) fn has_host_ports(&self) -> bool {
        self.ports.values().any(|port| self.attachment.is_user_mode() || port.exposure != Exposure::Private)
    }
}

impl LaunchSpec {
    pub(crate) fn network(&self) -> Option<&ReplicaNetwork> {
        self.sandbox.as_ref()?.network.as_ref()
    }

    /// Returns the replica's place in the cluster network, if it has its own address.
    pub fn attachment(&self) -> Option<&Attachment> {
        self.network().map(|network| &network.attachment)
    }

    /// Returns the replica's own address, if the agent can reach all of its ports there.
    pub fn routed_address(&self) -> Option<Ipv4Addr> {
        self.attachment().filter(|attachment| !attachment.is_user_mode()).map(|attachment| attachment.address)
    }

    /// True if a proxy accepts the connections to [`Self::endpoint`] on the replica's behalf.
    pub fn forwards_ports(&self) -> bool {
        self.attachment().is_some_and(Attachment::is_user_mode)
    }

    /// Returns the numbers of the declared TCP ports within the replica's own network; none if it has no such network.
    pub fn sandbox_tcp_ports(&self) -> Vec<u16> {
        let ports = self.network().into_iter().flat_map(|network| network.ports.values());
        ports.filter(|port| port.transports.contains(&Transport::Tcp)).map(|port| port.inner).collect()
    }

    /// Returns the number on which the replica's program listens for a declared port.
    pub fn listen_port(&self, port: &Name) -> Option<u16> {
        match self.network() {
            Some(network) => network.ports.get(port).map(|mapping| mapping.inner),
            None => self.incarnation.ports.get(port).copied(),
        }
    }

    /// Returns the host and the port number at which the agent reaches a declared port.
    pub fn endpoint(&self, port: &Name) -> Option<(String, u16)> {
        if let Some(address) = self.routed_address() {
            return Some((address.to_string(), self.listen_port(port)?));
        }
        let node = &self.incarnation.address;
        let number = *self.incarnation.ports.get(port)?;
        let exposure = self.network().and_then(|network| network.ports.get(port)).map(|mapping| mapping.exposure);
        if exposure == Some(Exposure::Loopback) && !node.parse().is_ok_and(|node: IpAddr| node.is_loopback()) {
            return Some((Ipv4Addr::LOCALHOST.to_string(), number));
        }
        Some((node.clone(), number))
    }

    /// True if the node has a loopback address, as under `icefield dev`. It can block like [`Self::resolve_node`].
    pub(crate) fn is_node_on_loopback(&self) -> io::Result<bool> {
        Ok(self.forwards_ports() && self.resolve_node()?.is_loopback())
    }

    /// Looks up the node's address, preferring IPv4. It blocks if the node is known by a host name.
    pub(crate) fn resolve_node(&self) -> io::Result<IpAddr> {
        let node = self.incarnation.address.as_str();
        let found = (node, 0).to_socket_addrs().context(format_args!("resolve {node}"))?;
        let address = found.map(|found| found.ip()).min_by_key(IpAddr::is_ipv6);
        address.ok_or_else(|| io::Error::other(format!("{node} has no address")))
    }
}

/// Returns the text of a replica's `/etc/hosts`. Podman would copy the node's, whose names could hide those of services.
pub(crate) fn hosts_file(launch: &Launch<'_>) -> String {
    let mut text = String::from("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
    let Some(attachment) = launch.network else { return text };
    // The gateway of a user-mode node is not an address of the machine.
    let fallback = if attachment.is_user_mode() { slirp::GATEWAY } else { attachment.gateway };
    let node = launch.incarnation.address.parse().unwrap_or(fallback).to_string();
    if let Run::Container(container) = &launch.unit.run {
        for (name, address) in &container.options.extra_hosts {
            let address = if address == ContainerOptions::HOST_GATEWAY { &node } else { address };
            text.extend([address.as_str(), "\t", name.as_str(), "\n"]);
        }
    }
    format!("{text}{}\t{}\n", attachment.address, host_name(launch))
}
