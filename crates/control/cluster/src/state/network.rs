//! Address management for the cluster network: subnets, the addresses of replicas and services, and the relay for nodes behind NAT.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use icefield_api::AgentUrl;
use icefield_placement::ReplicaId;
use icefield_plan::NodeConfig;
use icefield_spec::{ClusterNetwork, Host, Name, Revision, Service, ServiceName, Spec};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{NodeRecord, State};

/// The cluster-wide allocations. Those of a single node are in its [`NodeRecord`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkState {
    /// The applied settings; `None` until the cluster needs its network. It then stays, for the sake of terminating replicas.
    pub(crate) settings: Option<ClusterNetwork>,
    /// The index of the first subnet that was never allocated.
    next_subnet: u32,
    /// The index of each service's virtual address.
    virtual_addresses: Arc<BTreeMap<ServiceName, u32>>,
    /// The nodes behind NAT, each with the relay's port for its agent.
    pub(crate) relay_ports: Arc<BTreeMap<Name, u16>>,
    /// The reachable node that forwards for those behind NAT.
    pub(crate) relay: Option<Name>,
}

impl NetworkState {
    pub(crate) fn virtual_address(&self, service: &ServiceName) -> Option<Ipv4Addr> {
        Some(self.settings?.virtual_address(*self.virtual_addresses.get(service)?))
    }

    /// Returns a node's cluster address with the prefix length of its subnet; `None` if the range has none for it.
    pub(crate) fn subnet(&self, node: &NodeRecord) -> Option<Ipv4Net> {
        self.settings?.subnet(node.subnet?)
    }

    pub(crate) fn replica_address(&self, node: &NodeRecord, replica: &ReplicaId) -> Option<Ipv4Addr> {
        let octet = u32::from(*ClusterNetwork::REPLICA_OCTETS.start()) + node.replica_addresses.get(replica)?;
        Some((self.subnet(node)?.network().to_bits() + octet).into())
    }
}

impl State {
    /// Returns the URL at which servers and other nodes reach the agent of `node`. Behind NAT, that is a port of the relay.
    pub fn agent_url(&self, node: &Name) -> Option<AgentUrl> {
        let own: AgentUrl = self.nodes.get(node)?.api.parse().ok()?;
        let (Some(relay), Some(port)) = (&self.network.relay, self.network.relay_ports.get(node)) else {
            return Some(own);
        };
        Some(AgentUrl::new(own.is_secure(), Host::new(&self.nodes.get(relay)?.address).ok()?, *port))
    }

    /// Gives a node that has registered a subnet, and a relay port if it is behind NAT.
    pub(super) fn join_network(&mut self, node: &Name) {
        if self.nodes[node].subnet.is_none() {
            self.nodes[node].subnet = Some(self.take_subnet());
        }
        let ports = &mut self.network.relay_ports;
        if self.nodes[node].link.behind_nat && !ports.contains_key(node) {
            let taken: BTreeSet<u16> = ports.values().copied().collect();
            let free = ClusterNetwork::RELAY_PORTS.into_iter().find(|port| !taken.contains(port));
            Arc::make_mut(ports).extend(free.map(|port| (node.clone(), port)));
        }
    }

    /// Returns an unused subnet. Those of removed nodes come last, because stale routes may still lead there.
    fn take_subnet(&mut self) -> u32 {
        let count = self.network.settings.unwrap_or_default().subnet_count();
        if self.network.settings.is_some() && self.network.next_subnet >= count {
            let is_reusable = |record: &NodeRecord| record.removed && record.subnet.is_some_and(|index| index < count);
            let removed = self.nodes.iter().find(|(_, record)| is_reusable(record)).map(|(name, _)| name.clone());
            if let Some(removed) = removed
                && let Some(index) = self.nodes[&removed].subnet.take()
            {
                self.refresh_node_configs([&removed]);
                return index;
            }
        }
        // An index beyond the range becomes valid when the range grows.
        self.network.next_subnet += 1;
        self.network.next_subnet - 1
    }

    /// Brings the allocations up to date after a command.
    pub(super) fn update_network(&mut self, has_new_spec: bool) {
        let Some(spec) = self.spec.clone() else { return };
        self.update_relay();
        let is_needed = self.network.settings.is_some()
            || !self.network.relay_ports.is_empty()
            || has_new_spec && needs_network(&spec);
        if !is_needed {
            return;
        }
        let settings = spec.network.unwrap_or_default();
        let has_new_settings = self.network.settings.replace(settings) != Some(settings);
        if has_new_spec || has_new_settings {
            let services =
                spec.services.iter().filter(|(_, service)| has_virtual_address(service)).map(|(name, _)| name);
            self.network.virtual_addresses =
                Arc::new(allocate(&self.network.virtual_addresses, services, settings.virtual_address_count()));
        }
        if has_new_settings {
            self.refresh_node_configs(self.nodes.clone().keys());
        }
    }

    fn update_relay(&mut self) {
        let needs_relay =
            |node: &Name| self.nodes.get(node).is_some_and(|record| record.link.behind_nat && !record.removed);
        if !self.network.relay_ports.keys().all(needs_relay) {
            Arc::make_mut(&mut self.network.relay_ports).retain(|node, _| needs_relay(node));
        }
        let relay = if self.network.relay_ports.is_empty() { None } else { self.choose_relay().cloned() };
        if relay != self.network.relay {
            self.network.relay = relay;
            // Volumes are copied from the URL of an agent.
            self.refresh_node_configs(&self.moving_nodes());
            self.refresh_node_configs(&self.backup_clients());
        }
    }

    /// Returns the current relay, unless another node is in better shape. A lost node may still forward, if only its agent is down.
    fn choose_relay(&self) -> Option<&Name> {
        let can_relay = |node: &&Name| {
            let record = &self.nodes[*node];
            record.routes_for_host() && record.hash.is_some() && !record.link.behind_nat && !record.removed
        };
        let candidates = || self.network.relay.iter().chain(self.nodes.keys()).filter(can_relay);
        let alive = || candidates().filter(|node| !self.nodes[*node].lost && !self.unreachable.contains_key(*node));
        alive().find(|node| !self.nodes[*node].draining).or_else(|| alive().next()).or_else(|| candidates().next())
    }

    /// Gives each replica on `node` that has its own network an address, and releases the others.
    pub(super) fn allocate_replica_addresses(&mut self, node: &Name) {
        let Some(record) = self.nodes.get(node) else { return };
        let sandboxes = self.placed.on_node(node.as_str()).filter(|(replica, assignment)| {
            self.unit(&replica.service, assignment.revision).is_some_and(|planned| planned.unit.run.has_own_network())
        });
        let count = ClusterNetwork::REPLICA_OCTETS.len() as u32;
        let addresses = allocate(&record.replica_addresses, sandboxes.map(|(replica, _)| replica), count);
        if addresses != record.replica_addresses {
            self.nodes[node].replica_addresses = addresses;
        }
    }

    pub(super) fn fill_network(&self, config: &mut NodeConfig) {
        let Some(record) = self.nodes.get(&config.node) else { return };
        let takes_part = record.routes_for_host() || !record.replica_addresses.is_empty();
        if !takes_part || self.network.subnet(record).is_none() {
            return;
        }
        config.network = self.network.settings;
        for (id, replica) in &mut config.replicas {
            replica.ip = self.network.replica_address(record, id);
        }
    }
}

impl NodeRecord {
    /// True if the cluster network includes the node's plain programs.
    pub(crate) const fn routes_for_host(&self) -> bool {
        self.link.key.is_some() && !self.link.user_mode
    }
}

/// True unless the spec has only plain programs that may all call each other.
fn needs_network(spec: &Spec) -> bool {
    spec.units().any(|(name, unit)| unit.run.has_own_network() || name.namespace().is_some())
        || spec.services.values().any(|service| !service.allow.is_empty())
}

/// True if a client can know the service's ports without asking for those of a certain replica.
fn has_virtual_address(service: &Service) -> bool {
    let unit = &service.unit;
    let has_fixed_ports = !unit.ports.is_empty() && unit.ports.values().all(|port| port.number().is_some());
    !service.dns.headless && (unit.run.has_own_network() || has_fixed_ports || !service.dns.virtual_ports.is_empty())
}

/// Gives each key its own index below `count`, as long as there are any. Keys keep those that they had `before`.
///
/// The search for a free index begins at the key's hash. So a released address rarely goes to somebody else at once, and a cluster
/// that is restored from a backup mostly arrives at the addresses that are in use.
fn allocate<'k, K: Ord + Clone + Serialize + 'k>(
    before: &BTreeMap<K, u32>,
    keys: impl Iterator<Item = &'k K>,
    count: u32,
) -> BTreeMap<K, u32> {
    let mut indexes = BTreeMap::new();
    let mut new = Vec::new();
    for key in keys {
        match before.get(key) {
            Some(index) if *index < count => drop(indexes.insert(key.clone(), *index)),
            _ => new.push(key),
        }
    }
    let mut taken: BTreeSet<u32> = indexes.values().copied().collect();
    for key in new {
        let start = Revision::of(key).to_u32() % count.max(1);
        let Some(index) = (start..count).chain(0..start).find(|index| taken.insert(*index)) else { break };
        indexes.insert(key.clone(), index);
    }
    indexes
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn indexes_are_unique_and_stable(first in btree_set(0..40_u8, 0..30), second in btree_set(0..40_u8, 0..30)) {
            let before = allocate(&BTreeMap::new(), first.iter(), 20);
            let after = allocate(&before, second.iter(), 20);
            let distinct: BTreeSet<u32> = after.values().copied().filter(|index| *index < 20).collect();
            prop_assert_eq!(distinct.len(), second.len().min(20));
            prop_assert_eq!(distinct.len(), after.len());
            for (key, index) in before.iter().filter(|(key, _)| second.contains(key)) {
                prop_assert_eq!(after.get(key), Some(index));
            }
        }
    }
}
