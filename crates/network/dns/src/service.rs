//! The records behind one name.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use icefield_plan::Endpoint;
use icefield_spec::{Name, Protocols, ReplicaIndex, ServiceName};

use crate::table::ServiceRecords;

/// The DNS records of one service, or of all services that share an alias.
#[derive(Debug, Default)]
pub(crate) struct Service {
    /// Its virtual address, or the distinct addresses of its replicas.
    pub(crate) v4: Vec<Ipv4Addr>,
    pub(crate) v6: Vec<Ipv6Addr>,
    /// The replicas that receive traffic, sorted by index.
    pub(crate) replicas: Vec<Replica>,
    /// The replicas whose names resolve whether they are ready or not, sorted by index.
    members: Vec<Replica>,
    /// The names of the ports that its replicas have for one protocol only.
    only_tcp: Vec<Name>,
    only_udp: Vec<Name>,
    /// All endpoints, if at least one of them has a host name instead of an IP address. Otherwise this is empty.
    pub(crate) hostname_endpoints: Vec<Endpoint>,
    /// True if the service's endpoints have not been fetched yet; see [`crate::Zone::list`].
    pub(crate) is_unloaded: bool,
    /// True if the service was queried since the last [`crate::Zone::take_queried`].
    pub(crate) was_queried: AtomicBool,
}

/// The DNS records of one replica.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) service: ServiceName,
    pub(crate) index: ReplicaIndex,
    /// Its own address, or those of its node. They are missing while the node's host name has not been resolved.
    pub(crate) addresses: Vec<IpAddr>,
    ports: Vec<(Name, u16)>,
}

impl Service {
    /// Creates the records of `endpoints`. `hosts` has the addresses of those that are known by a host name.
    pub(crate) fn from_endpoints(
        name: &ServiceName,
        endpoints: &[Endpoint],
        hosts: &HashMap<String, Vec<IpAddr>>,
    ) -> Self {
        let mut service = Self::default();
        if endpoints.iter().any(|endpoint| endpoint.address.parse::<IpAddr>().is_err()) {
            service.hostname_endpoints = endpoints.to_vec();
        }
        for endpoint in endpoints {
            let addresses = match endpoint.address.parse::<IpAddr>() {
                Ok(address) => vec![address],
                Err(_) => hosts.get(&endpoint.address).cloned().unwrap_or_default(),
            };
            for address in &addresses {
                match address {
                    IpAddr::V4(address) => service.v4.push(*address),
                    IpAddr::V6(address) => service.v6.push(*address),
                }
            }
            for (port, protocols) in &endpoint.protocols {
                let only = if *protocols == Protocols::Tcp { &mut service.only_tcp } else { &mut service.only_udp };
                if !only.contains(port) {
                    only.push(port.clone());
                }
            }
            let ports = endpoint.ports.iter().map(|(name, port)| (name.clone(), *port)).collect();
            service.replicas.push(Replica { service: name.clone(), index: endpoint.index, addresses, ports });
        }
        service.normalize();
        service
    }

    pub(crate) fn from_records(name: &ServiceName, records: &ServiceRecords) -> Self {
        let mut service = Self::from_endpoints(name, &records.endpoints, &HashMap::new());
        if let Some(address) = records.virtual_address {
            service.v4 = vec![address];
            service.v6.clear();
        }
        for (&index, &address) in &records.replicas {
            let addresses = vec![address.into()];
            service.members.push(Replica { service: name.clone(), index, addresses, ports: Vec::new() });
        }
        service
    }

    /// Returns the records of a name that `services` share.
    pub(crate) fn merge(services: &[Arc<Self>]) -> Arc<Self> {
        if let [only] = services {
            return Arc::clone(only);
        }
        let all_down = services.iter().all(|service| service.replicas.is_empty());
        let mut merged = Self::default();
        for service in services {
            // Many clients try only the first address, so it must not be a virtual address without endpoints.
            if all_down || !service.replicas.is_empty() {
                merged.v4.extend_from_slice(&service.v4);
                merged.v6.extend_from_slice(&service.v6);
            }
            merged.replicas.extend_from_slice(&service.replicas);
            merged.members.extend_from_slice(&service.members);
            merged.only_tcp.extend_from_slice(&service.only_tcp);
            merged.only_udp.extend_from_slice(&service.only_udp);
        }
        merged.normalize();
        Arc::new(merged)
    }

    fn normalize(&mut self) {
        self.v4.sort_unstable();
        self.v4.dedup();
        self.v6.sort_unstable();
        self.v6.dedup();
        self.replicas.sort_by_key(|replica| replica.index);
        self.members.sort_by_key(|replica| replica.index);
    }

    /// Returns the replica that `label` stands for: its index, such as `0`, or its host name, such as `db-0`.
    pub(crate) fn replica(&self, label: &str) -> Option<&Replica> {
        let host_name = label.rsplit_once('-');
        let digits = host_name.map_or(label, |(_, digits)| digits);
        // `03` is not a name of replica 3.
        let index = digits.parse::<ReplicaIndex>().ok().filter(|index| index.to_string() == digits)?;
        [&self.members, &self.replicas].into_iter().find_map(|replicas| {
            let first = replicas.partition_point(|replica| replica.index < index);
            let mut candidates = replicas[first..].iter().take_while(|replica| replica.index == index);
            candidates.find(|replica| host_name.is_none_or(|(service, _)| replica.service.name() == service))
        })
    }

    /// True if the service has replicas, but none of their addresses is known yet.
    pub(crate) fn is_unresolved(&self) -> bool {
        !self.replicas.is_empty() && self.replicas.iter().all(|replica| replica.addresses.is_empty())
    }

    /// True if any replica has a port with this name for `protocol`. Without replicas the ports are unknown, so every port
    /// is assumed to exist.
    pub(crate) fn has_port(&self, name: &str, protocol: Protocols) -> bool {
        let (own, other) = match protocol {
            Protocols::Udp => (&self.only_udp, &self.only_tcp),
            Protocols::Tcp | Protocols::Both => (&self.only_tcp, &self.only_udp),
        };
        let is_among = |names: &[Name]| names.iter().any(|port| port.as_str() == name);
        if is_among(other) && !is_among(own) {
            return false;
        }
        self.replicas.is_empty() || self.replicas.iter().any(|replica| replica.port(name).is_some())
    }
}

impl Replica {
    pub(crate) fn port(&self, name: &str) -> Option<u16> {
        self.ports.iter().find(|(own, _)| own.as_str() == name).map(|(_, port)| *port)
    }
}
