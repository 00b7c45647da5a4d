//! The part of the topology that one node gets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::sync::Arc;

use icefield_api::{AgentUrl, NetworkCursor};
use icefield_plan::{NetworkNode, NodeNetwork, Peer, PeerPath};
use icefield_spec::{Egress, Name, Revision, Routing, ServiceName};

use super::Topology;

impl Topology {
    /// Returns the view of a node; `None` if it is not in the cluster network.
    pub fn view(&self, node: &Name) -> Option<(NetworkCursor, NodeNetwork)> {
        let settings = self.state.network.settings?;
        let own = self.nodes.get(node)?;
        let related = self.related_services(node);
        let is_relay = self.state.network.relay.as_ref() == Some(node);

        let mut peers = BTreeSet::new();
        for (service, talks_to_sandbox) in &related {
            for replica in &self.services[*service].replicas {
                // The same test on the other node must give the same result.
                let other = &replica.node.link;
                let is_possible =
                    (*talks_to_sandbox || !own.link.user_mode) && (replica.ip.is_some() || !other.user_mode);
                let is_needed = *talks_to_sandbox || replica.ip.is_some() || own.link.behind_nat || other.behind_nat;
                if is_possible && is_needed && replica.node.name != *node {
                    peers.insert(&replica.node.name);
                }
            }
        }
        if is_relay {
            peers.extend(self.state.network.relay_ports.keys());
        } else if own.link.behind_nat {
            peers.extend(&self.state.network.relay);
        }
        let peers = peers.into_iter().filter_map(|name| self.nodes.get(name)).map(|peer| {
            let path = self.path(own, peer, settings.routing);
            (peer.name.clone(), Peer { node: Arc::clone(peer), path, lost: self.state.nodes[&peer.name].lost })
        });

        let network = NodeNetwork {
            settings,
            node: Arc::clone(own),
            services: related.keys().map(|name| ((*name).clone(), Arc::clone(&self.services[*name]))).collect(),
            peers: peers.collect(),
            relayed_agents: if is_relay { self.relayed_agents() } else { BTreeMap::new() },
            private_ports: Arc::clone(&self.private_ports),
            public_ports: Arc::clone(&self.public_ports),
            egress: self.egress_policies(node),
        };
        let cursor = NetworkCursor {
            generation: self.state.nodes[node].generation,
            version: self.state.basis,
            revision: Revision::of(&network),
        };
        Some((cursor, network))
    }

    /// Returns the services that may call or be called from `node`. The value is true if that involves a sandbox on the node.
    fn related_services(&self, node: &Name) -> BTreeMap<&ServiceName, bool> {
        let mut related = BTreeMap::new();
        for name in self.by_node.get(node).into_iter().flatten() {
            let local = &self.services[name];
            let is_sandbox = local.replicas.iter().any(|replica| replica.ip.is_some() && replica.node.name == *node);
            let namespace = self.by_namespace[name.namespace().unwrap_or_default()].iter();
            let neighbours =
                namespace.filter(|other| local.open_to_namespace || self.services[*other].open_to_namespace);
            let callers =
                local.callers.iter().map(|(caller, _)| caller).filter(|caller| self.services.contains_key(*caller));
            let callees = self.callees.get(name).into_iter().flatten();
            for other in neighbours.chain(callers).chain(callees).chain([name]) {
                *related.entry(other).or_default() |= is_sandbox;
            }
        }
        related
    }

    fn egress_policies(&self, node: &Name) -> BTreeMap<Name, Egress> {
        let local = self.by_node.get(node).into_iter().flatten();
        let quotas =
            local.filter_map(|service| self.state.spec.as_ref()?.namespaces.get_key_value(service.namespace()?));
        quotas
            .filter(|(_, quota)| !quota.egress.is_default())
            .map(|(name, quota)| (name.clone(), quota.egress.clone()))
            .collect()
    }

    fn path(&self, own: &NetworkNode, peer: &NetworkNode, routing: Routing) -> PeerPath {
        match (own.link.behind_nat, peer.link.behind_nat) {
            (false, false) if routing == Routing::Direct && !own.link.user_mode && !peer.link.user_mode => {
                PeerPath::Direct
            }
            (_, false) => PeerPath::Tunnel,
            (false, true) => PeerPath::Inbound,
            // Without a reachable node, the only hope is that both are in one LAN.
            (true, true) => self.state.network.relay.clone().map_or(PeerPath::Tunnel, PeerPath::Relayed),
        }
    }

    fn relayed_agents(&self) -> BTreeMap<u16, SocketAddrV4> {
        let agents = self.state.network.relay_ports.iter().filter_map(|(node, port)| {
            let api: AgentUrl = self.state.nodes.get(node)?.api.parse().ok()?;
            Some((*port, SocketAddrV4::new(self.nodes.get(node)?.subnet.addr(), api.port())))
        });
        agents.collect()
    }
}
