//! The replicas behind each service's names and virtual address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use icefield_datapath::DatapathConfig;
use icefield_dns::ServiceRecords;
use icefield_plan::{Endpoint, NetworkReplica, NodeNetwork};
use icefield_spec::{Protocols, ReplicaIndex, ServiceName};

use crate::discovery::ReadyEndpoints;
use crate::mesh::{MeshTargets, virtual_endpoints};

/// Returns the replicas that get each service's traffic.
pub(super) fn backends(network: &NodeNetwork, ready: &ReadyEndpoints) -> BTreeMap<ServiceName, BTreeSet<ReplicaIndex>> {
    let mut backends = BTreeMap::new();
    for (name, service) in &network.services {
        let Some(dns) = &service.dns else { continue };
        let placed = service.replicas.iter().filter(|replica| !replica.terminating);
        let endpoints = ready.services.get(name);
        let listed: BTreeSet<_> =
            endpoints.into_iter().flatten().map(|endpoint| (endpoint.index, &endpoint.node)).collect();
        let healthy = placed.clone().filter(|replica| listed.contains(&(replica.index, &replica.node.name)));
        let mut indexes: BTreeSet<ReplicaIndex> = healthy.map(|replica| replica.index).collect();
        // After a boot without servers, readiness may be unknown or outdated. That must not cut off a service.
        let is_unknown = endpoints.is_none() || ready.is_cached && indexes.is_empty();
        if is_unknown || dns.route_unready && (dns.headless || indexes.is_empty()) {
            indexes = placed.map(|replica| replica.index).collect();
        }
        backends.insert(name.clone(), indexes);
    }
    backends
}

/// Returns the DNS records for the node's sandboxes.
pub(super) fn sandbox_records(config: &DatapathConfig, mesh: &MeshTargets) -> BTreeMap<ServiceName, ServiceRecords> {
    let network = &config.network;
    let local: BTreeSet<&ServiceName> = network.local_replicas().map(|(name, _)| name).collect();
    let mut all = BTreeMap::new();
    for (name, service) in &network.services {
        let Some(dns) = &service.dns else { continue };
        let placed = service.replicas.iter().filter(|replica| !replica.terminating);
        let is_routed = placed.clone().all(|replica| replica.ip.is_some() || !replica.node.link.user_mode);
        let addresses = placed.filter_map(|replica| match address(config, replica)? {
            IpAddr::V4(address) => Some((replica.index, address)),
            IpAddr::V6(_) => None,
        });
        let mut records = ServiceRecords {
            virtual_address: if is_routed { service.virtual_address } else { None },
            translates_ports: !dns.virtual_ports.is_empty(),
            aliases: dns.aliases.clone(),
            endpoints: config.backends_of(name).filter_map(|replica| endpoint(config, replica)).collect(),
            replicas: addresses.collect(),
            callers: local.iter().copied().filter(|caller| service.admits(name, caller)).cloned().collect(),
        };
        if let Some(addresses) = mesh.get(name) {
            records.virtual_address = None;
            records.endpoints = virtual_endpoints(addresses, &records.endpoints);
            records.replicas.iter_mut().for_each(|(index, address)| *address = addresses.of(*index));
            // The proxy explains a denied call, and reports it.
            records.callers = local.iter().copied().cloned().collect();
        }
        all.insert(name.clone(), records);
    }
    all
}

/// Returns the records for plain programs where they differ from the endpoints. Among each other, these need no tunnel.
pub(super) fn host_records(
    network: &NodeNetwork,
    mut records: BTreeMap<ServiceName, ServiceRecords>,
) -> BTreeMap<ServiceName, ServiceRecords> {
    if network.node.link.user_mode {
        return BTreeMap::new();
    }
    records.retain(|name, records| {
        let is_plain = network.services[name].replicas.iter().all(|replica| replica.ip.is_none());
        if is_plain {
            records.virtual_address = None;
        }
        !is_plain || network.services[name].dns != Some(Default::default())
    });
    records
}

fn address(config: &DatapathConfig, replica: &NetworkReplica) -> Option<IpAddr> {
    if replica.ip.is_some() || replica.node.link.behind_nat {
        return Some(replica.cluster_address().into());
    }
    config.resolve(&replica.node.host)
}

fn endpoint(config: &DatapathConfig, replica: &NetworkReplica) -> Option<Endpoint> {
    let limited = replica.ports.iter().filter(|(_, port)| port.protocols != Protocols::Both);
    Some(Endpoint {
        index: replica.index,
        node: replica.node.name.clone(),
        address: address(config, replica)?.to_string(),
        ports: replica.ports.iter().map(|(name, port)| (name.clone(), port.listen)).collect(),
        protocols: limited.map(|(name, port)| (name.clone(), port.protocols)).collect(),
        zone: None,
        weight: None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Returns the backends of a service with the replicas 0 and 1, if those in `ready` are listed as ready.
    fn backends_if(ready: &[u32], is_cached: bool) -> Vec<String> {
        let node = json!({ "name": "n1", "host": "10.0.0.1", "subnet": "10.65.0.0/24", "link": {} });
        let replicas = [0, 1].map(|index| json!({ "index": index, "node": node, "ports": {}, "terminating": false }));
        let web = json!({
            "dns": {}, "replicas": replicas, "open_to_namespace": true, "callers": [], "in_mesh": false, "mesh_only": false,
        });
        let network = json!({
            "settings": {}, "node": node, "services": { "web": web }, "peers": {}, "relayed_agents": {}, "private_ports": {},
            "public_ports": {}, "egress": {},
        });
        let endpoint = |index| json!({ "index": index, "node": "n1", "address": "10.0.0.1", "ports": {} });
        let services = from_value(json!({ "web": Vec::from_iter(ready.iter().map(endpoint)) })).unwrap();
        let backends = backends(&from_value(network).unwrap(), &ReadyEndpoints { services, is_cached });
        backends.values().flatten().map(ToString::to_string).collect()
    }

    #[test]
    fn only_ready_replicas_get_traffic() {
        assert_eq!(backends_if(&[1], false), ["1"]);
        assert_eq!(backends_if(&[1], true), ["1"]);
        assert!(backends_if(&[], false).is_empty());
    }

    #[test]
    fn an_outdated_cache_does_not_cut_off_a_service() {
        assert_eq!(backends_if(&[], true), ["0", "1"]);
        assert_eq!(backends_if(&[2], true), ["0", "1"]);
    }
}
