//! The two numbers of a sandbox's port: at the replica's own address, and on its node.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, Port, PortRange, Run, Unit};

/// A port of the node that leads to a port of a container or virtual machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Publish {
    /// The number on the node; absent if the cluster picks one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// True to publish on the node's loopback address only.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loopback: bool,
}

impl Run {
    /// True if each replica has its own address in the cluster network.
    pub fn has_own_network(&self) -> bool {
        self.publish().is_some()
    }

    fn publish(&self) -> Option<&BTreeMap<Name, Publish>> {
        match self {
            Self::Container(container) if !container.host_network => Some(&container.publish),
            Self::Nixos(system) => Some(&system.publish),
            Self::Microvm(machine) if machine.bridge.is_none() => Some(&machine.publish),
            _ => None,
        }
    }
}

impl Unit {
    /// Returns the node's side of a port, if the unit has its own network and publishes the port.
    pub fn published(&self, port: &Name) -> Option<Publish> {
        if let Some(publish) = self.run.publish()?.get(port) {
            return Some(*publish);
        }
        let number = self.ports.get(port)?.number();
        self.public.contains(port).then_some(Publish { port: number, loopback: false })
    }

    /// True if anybody who reaches the node may connect to this port.
    pub fn is_public(&self, port: &Name) -> bool {
        self.published(port).map_or(self.public.contains(port), |publish| !publish.loopback)
    }

    /// Returns the ports that each replica takes on its node.
    ///
    /// A port that is not published reserves a dynamic one. Nothing listens there, unless the node is rootless and has no other way
    /// into the sandbox. The mesh also addresses a replica by it.
    pub fn host_ports(&self) -> BTreeMap<Name, Port> {
        let mut ports = self.ports.clone();
        if self.run.has_own_network() {
            for (name, port) in &mut ports {
                *port = match (self.published(name).and_then(|publish| publish.port), *port) {
                    (None, _) => Port::Dynamic,
                    (Some(number), Port::Tcp(_)) => Port::Tcp(number),
                    (Some(number), Port::Udp(_)) => Port::Udp(number),
                    (Some(number), Port::Fixed(_) | Port::Dynamic) => Port::Fixed(number),
                };
            }
        }
        ports
    }

    /// Returns the numbers that a replica listens on, given those assigned to its [`Self::host_ports`]. With their own network, all
    /// replicas have the same.
    pub fn listen_ports(&self, on_node: &BTreeMap<Name, u16>) -> BTreeMap<Name, u16> {
        if !self.run.has_own_network() {
            return on_node.clone();
        }
        let fixed: BTreeSet<u16> = self.ports.values().filter_map(|port| port.number()).collect();
        let mut free = (PortRange::default().first()..=u16::MAX).filter(|number| !fixed.contains(number));
        self.ports
            .iter()
            .filter_map(|(name, port)| Some((name.clone(), port.number().or_else(|| free.next())?)))
            .collect()
    }
}
