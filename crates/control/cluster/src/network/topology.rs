use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use icefield_placement::{Assignment, ReplicaId};
use icefield_plan::{NetworkNode, NetworkReplica, NetworkService, ReplicaPort};
use icefield_spec::{Millis, Name, PortRange, ReplicaIndex, ServiceName, Spec, Timestamp, Unit};

use super::policy::declared_services;
use crate::State;

/// The time that an agent may take to begin stopping a replica, in addition to the replica's drain and grace periods.
const TERMINATION_MARGIN: Millis = Millis::new(5_000);

/// The whole cluster network at one version of the state.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    pub(super) state: Arc<State>,
    /// The nodes that have a subnet and were not removed.
    pub(super) nodes: BTreeMap<Name, Arc<NetworkNode>>,
    pub(super) services: BTreeMap<ServiceName, Arc<NetworkService>>,
    pub(super) by_node: BTreeMap<Name, BTreeSet<ServiceName>>,
    /// The services by namespace; the empty name stands for none.
    pub(super) by_namespace: BTreeMap<String, Vec<ServiceName>>,
    /// The services that list each one among their callers.
    pub(super) callees: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    pub(super) private_ports: Arc<BTreeMap<PortRange, BTreeSet<String>>>,
    pub(super) public_ports: Arc<BTreeMap<u16, BTreeSet<String>>>,
    terminating: Vec<TerminatingReplica>,
}

/// A replica that has left the placement. It keeps its connections until its grace period is over.
#[derive(Debug, Clone)]
struct TerminatingReplica {
    service: ServiceName,
    replica: NetworkReplica,
    until: Timestamp,
}

impl Topology {
    /// True if [`Self::next`] would give another result.
    pub fn is_outdated(&self, state: &State, now: Timestamp) -> bool {
        let has_changed = self.state.basis != state.basis || !self.state.nodes.ptr_eq(&state.nodes);
        state.network.settings.is_some() && has_changed || self.expiry().is_some_and(|expiry| expiry <= now)
    }

    /// Returns the time at which the first terminating replica loses its access.
    pub fn expiry(&self) -> Option<Timestamp> {
        self.terminating.iter().map(|terminating| terminating.until).min()
    }

    /// Returns the topology for a later state. The time is linear in the number of nodes and replicas.
    #[must_use]
    pub fn next(&self, state: Arc<State>, now: Timestamp) -> Self {
        let Some(spec) = state.spec.clone() else { return Self::default() };
        let mut next = Self { nodes: network_nodes(&state), state, ..Self::default() };
        let mut services = declared_services(&next.state, &spec);
        for (name, service) in &mut services {
            let placed = next.state.placed.placement().service(name.as_str());
            service.replicas = placed.filter_map(|(index, assignment)| next.replica(name, index, assignment)).collect();
        }

        next.terminating = self.still_terminating(&next.nodes, &services, now);
        for TerminatingReplica { service, replica, .. } in &next.terminating {
            let removed = || NetworkService {
                dns: None,
                virtual_address: None,
                replicas: Vec::new(),
                ..NetworkService::clone(&self.services[service])
            };
            services.entry(service.clone()).or_insert_with(removed).replicas.push(replica.clone());
        }

        for (name, service) in services {
            next.by_namespace.entry(name.namespace().unwrap_or_default().to_owned()).or_default().push(name.clone());
            for replica in &service.replicas {
                next.by_node.entry(replica.node.name.clone()).or_default().insert(name.clone());
            }
            for (caller, _) in &service.callers {
                next.callees.entry(caller.clone()).or_default().insert(name.clone());
            }
            next.services.insert(name, Arc::new(service));
        }
        next.private_ports = Arc::new(next.find_private_ports());
        next.public_ports = Arc::new(next.find_public_ports(&spec));
        next
    }

    fn replica(&self, service: &ServiceName, index: ReplicaIndex, assignment: &Assignment) -> Option<NetworkReplica> {
        let node = Arc::clone(self.nodes.get(&assignment.node)?);
        let unit = &self.state.unit(service, assignment.revision)?.unit;
        let ip =
            self.state.network.replica_address(&self.state.nodes[&node.name], &ReplicaId::new(service.clone(), index));
        if unit.run.has_own_network() && ip.is_none() {
            return None;
        }
        Some(NetworkReplica { index, node, ip, ports: replica_ports(unit, assignment), terminating: false })
    }

    /// Returns the replicas of this topology that `services` lacks, and that may still be running on one of `nodes`.
    fn still_terminating(
        &self,
        nodes: &BTreeMap<Name, Arc<NetworkNode>>,
        services: &BTreeMap<ServiceName, NetworkService>,
        now: Timestamp,
    ) -> Vec<TerminatingReplica> {
        let is_placed = |service: &ServiceName, old: &NetworkReplica| {
            let placed = services.get(service).map_or(&[][..], |service| &service.replicas);
            placed
                .binary_search_by_key(&old.index, |replica| replica.index)
                .is_ok_and(|at| placed[at].node.name == old.node.name && placed[at].ip == old.ip)
        };
        let mut terminating = self.terminating.clone();
        for (name, service) in &self.services {
            for replica in service.replicas.iter().filter(|replica| !replica.terminating && !is_placed(name, replica)) {
                terminating.push(TerminatingReplica {
                    service: name.clone(),
                    replica: NetworkReplica { terminating: true, ..replica.clone() },
                    until: now
                        + self.termination_time(&ReplicaId::new(name.clone(), replica.index)).unwrap_or_default(),
                });
            }
        }
        if terminating.is_empty() {
            return terminating;
        }
        // The next owner of an address must not inherit the permissions of the last one.
        let taken: BTreeSet<Ipv4Addr> =
            services.values().flat_map(|service| &service.replicas).filter_map(|replica| replica.ip).collect();
        terminating.retain(|TerminatingReplica { service, replica, until }| {
            *until > now
                && nodes.get(&replica.node.name) == Some(&replica.node)
                && replica.ip.is_none_or(|ip| !taken.contains(&ip))
                && !is_placed(service, replica)
        });
        terminating
    }

    fn termination_time(&self, replica: &ReplicaId) -> Option<Millis> {
        let unit = &self.state.unit(&replica.service, self.state.placed.get(replica)?.revision)?.unit;
        Some(Millis::new([unit.drain, unit.stop_grace, TERMINATION_MARGIN].iter().map(|time| time.get()).sum()))
    }

    /// Returns each node's dynamic range without its public ports, and its other private ports. With whole ranges, the result does not
    /// change whenever a replica moves.
    fn find_private_ports(&self) -> BTreeMap<PortRange, BTreeSet<String>> {
        let mut used: BTreeMap<&Name, BTreeMap<u16, bool>> = BTreeMap::new();
        for replica in self.services.values().flat_map(|service| &service.replicas) {
            for port in replica.ports.values().filter(|port| port.public || replica.ip.is_none()) {
                *used.entry(&replica.node.name).or_default().entry(port.host).or_insert(true) &= port.public;
            }
        }
        let mut private: BTreeMap<PortRange, BTreeSet<String>> = BTreeMap::new();
        for node in self.nodes.values().filter(|node| is_addressable(node)) {
            let declared = || Some(self.state.spec.as_ref()?.fleet_node(node.name.as_str())?.machine.ports);
            let dynamic = self.state.nodes[&node.name].capacity.ports.or_else(declared).unwrap_or_default();
            for range in private_ranges(dynamic, &used.remove(&node.name).unwrap_or_default()) {
                private.entry(range).or_default().insert(node.host.clone());
            }
        }
        private
    }

    fn find_public_ports(&self, spec: &Spec) -> BTreeMap<u16, BTreeSet<String>> {
        let mut public: BTreeMap<u16, BTreeSet<String>> = BTreeMap::new();
        for (name, service) in &self.services {
            let gateway = spec.services.get(name).and_then(|service| service.gateway.as_ref());
            let floating = gateway.and_then(|gateway| gateway.floating_ip.as_ref()).map(|floating| floating.address);
            for replica in service.replicas.iter().filter(|replica| is_addressable(&replica.node)) {
                for port in replica.ports.values().filter(|port| port.public) {
                    let hosts = public.entry(port.host).or_default();
                    hosts.insert(replica.node.host.clone());
                    hosts.extend(floating.map(|address| address.to_string()));
                }
            }
        }
        public
    }
}

/// False if, on other nodes, the node's address may be that of any machine.
fn is_addressable(node: &NetworkNode) -> bool {
    !node.link.behind_nat && !node.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns `dynamic` without the public ports, and the private ports outside it. `used` maps ports to true if they are public.
fn private_ranges(dynamic: PortRange, used: &BTreeMap<u16, bool>) -> Vec<PortRange> {
    let mut ranges = Vec::new();
    let mut rest = Some(dynamic);
    for (&port, &is_public) in used {
        if !is_public && !dynamic.contains(port) {
            ranges.extend(PortRange::new(port, port));
        } else if is_public && let Some(range) = rest.filter(|range| range.contains(port)) {
            ranges.extend(PortRange::new(range.first(), port - 1));
            rest = port.checked_add(1).and_then(|first| PortRange::new(first, range.last()));
        }
    }
    ranges.extend(rest);
    ranges
}

fn network_nodes(state: &State) -> BTreeMap<Name, Arc<NetworkNode>> {
    let nodes = state.nodes.iter().filter(|(_, record)| !record.removed).filter_map(|(name, record)| {
        let subnet = state.network.subnet(record)?;
        let node = NetworkNode { name: name.clone(), host: record.address.clone(), subnet, link: record.link.clone() };
        Some((name.clone(), Arc::new(node)))
    });
    nodes.collect()
}

fn replica_ports(unit: &Unit, assignment: &Assignment) -> BTreeMap<Name, ReplicaPort> {
    let ports = unit.listen_ports(&assignment.ports).into_iter().filter_map(|(name, listen)| {
        let protocols = unit.ports.get(&name)?.claim(listen).protocols;
        let port =
            ReplicaPort { listen, host: *assignment.ports.get(&name)?, protocols, public: unit.is_public(&name) };
        Some((name, port))
    });
    ports.collect()
}
