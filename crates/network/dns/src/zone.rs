use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use icefield_plan::Endpoint;
use icefield_spec::{Name, Protocols, ReplicaIndex, ServiceName};
use tokio::sync::Notify;

/// The TTL of all answers in seconds, including negative ones.
pub const TTL: u32 = 1;

/// The known services of a cluster, with the addresses of their replicas.
#[derive(Debug, Default)]
pub struct Zone {
    pub(crate) cluster: Option<Name>,
    /// The zone's serial number, which increases with every change.
    pub(crate) serial: u32,
    services: HashMap<ServiceName, Service>,
    /// The qualified names of namespaced services, by unqualified name.
    namespaced: HashMap<String, Vec<ServiceName>>,
    /// The number of services of each namespace that has any.
    namespaces: HashMap<String, usize>,
    /// The resolved addresses of nodes that are known by a host name.
    hosts: HashMap<String, Vec<IpAddr>>,
    /// Notified when a query needs endpoints that have not been loaded.
    pub(crate) cache_miss: Arc<Notify>,
    /// Notified when the endpoints of a lazily loaded service arrive.
    pub(crate) loaded: Arc<Notify>,
}

/// The DNS records of one service.
#[derive(Debug, Default)]
pub(crate) struct Service {
    /// The labels between a replica's index and the cluster: `web`, or `web` and its namespace.
    pub(crate) labels: Vec<String>,
    /// The distinct addresses of its replicas. Replicas on the same node share an address.
    pub(crate) v4: Vec<Ipv4Addr>,
    pub(crate) v6: Vec<Ipv6Addr>,
    /// The replicas, sorted by index.
    pub(crate) replicas: Vec<Replica>,
    /// The names of the ports that its replicas have for one protocol only.
    only_tcp: Vec<Name>,
    only_udp: Vec<Name>,
    /// All endpoints, if at least one of them has a host name instead of an IP address. Otherwise this is empty.
    hostname_endpoints: Vec<Endpoint>,
    /// True if the service's endpoints have not been fetched yet; see [`Zone::list`].
    pub(crate) is_unloaded: bool,
    /// True if the service was queried since the last [`Zone::take_queried`].
    pub(crate) was_queried: AtomicBool,
}

/// A healthy replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) index: ReplicaIndex,
    /// The addresses of its node. They are missing while the node's host name has not been resolved.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) ports: Vec<(Name, u16)>,
}

impl Zone {
    /// Creates the zone of an unknown cluster. Queries for the cluster's names fail until [`Self::set_cluster`] is called.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the cluster's name. From then on, unknown services are answered as non-existent.
    pub fn set_cluster(&mut self, cluster: &Name) {
        if self.cluster.as_ref() != Some(cluster) {
            self.cluster = Some(cluster.clone());
            self.serial = self.serial.wrapping_add(1);
        }
    }

    /// Sets the endpoints of a service. A service without endpoints exists nevertheless.
    ///
    /// If an endpoint has a host name instead of an IP address, its addresses come from [`Self::set_host`], which can
    /// be called earlier or later.
    pub fn set(&mut self, service: &ServiceName, endpoints: &[Endpoint]) {
        let labels = std::iter::once(service.name()).chain(service.namespace()).map(str::to_owned).collect();
        let mut entry = Service { labels, ..Service::default() };
        for endpoint in endpoints {
            let addresses = match endpoint.address.parse::<IpAddr>() {
                Ok(address) => vec![address],
                Err(_) => {
                    entry.hostname_endpoints = endpoints.to_vec();
                    self.hosts.get(&endpoint.address).cloned().unwrap_or_default()
                }
            };
            for address in &addresses {
                match address {
                    IpAddr::V4(address) => entry.v4.push(*address),
                    IpAddr::V6(address) => entry.v6.push(*address),
                }
            }
            for (port, protocols) in &endpoint.protocols {
                let only = if *protocols == Protocols::Tcp { &mut entry.only_tcp } else { &mut entry.only_udp };
                if !only.contains(port) {
                    only.push(port.clone());
                }
            }
            let ports = endpoint.ports.iter().map(|(name, port)| (name.clone(), *port)).collect();
            entry.replicas.push(Replica { index: endpoint.index, addresses, ports });
        }
        entry.v4.sort_unstable();
        entry.v4.dedup();
        entry.v6.sort_unstable();
        entry.v6.dedup();
        entry.replicas.sort_unstable_by_key(|replica| replica.index);
        let before = self.services.insert(service.clone(), entry);
        if let Some((before, now)) = before.as_ref().zip(self.services.get_mut(service)) {
            now.was_queried = before.was_queried.load(Ordering::Relaxed).into();
        }
        self.loaded.notify_waiters();
        if before.is_none()
            && let Some(namespace) = service.namespace()
        {
            self.namespaced.entry(service.name().to_owned()).or_default().push(service.clone());
            *self.namespaces.entry(namespace.to_owned()).or_default() += 1;
        }
        self.serial = self.serial.wrapping_add(1);
    }

    /// Adds a service whose endpoints are loaded lazily. A query for it notifies [`Self::cache_miss`], and waits briefly for [`Self::set`].
    pub fn list(&mut self, service: &ServiceName) {
        self.set(service, &[]);
        self.services.get_mut(service).into_iter().for_each(|entry| entry.is_unloaded = true);
    }

    /// Returns the notifier that fires when a query needs endpoints that have not been loaded.
    pub fn cache_miss(&self) -> Arc<Notify> {
        Arc::clone(&self.cache_miss)
    }

    /// Returns the services that were queried since the last call.
    pub fn take_queried(&self) -> Vec<ServiceName> {
        let asked = self.services.iter().filter(|(_, service)| service.was_queried.swap(false, Ordering::Relaxed));
        asked.map(|(name, _)| name.clone()).collect()
    }

    /// Sets the addresses of a host name. As long as it has none, queries for replicas on that node cannot be answered.
    pub fn set_host(&mut self, host: &str, addresses: Vec<IpAddr>) {
        if self.hosts.get(host).map_or(addresses.is_empty(), |known| *known == addresses) {
            return;
        }
        if addresses.is_empty() {
            self.hosts.remove(host);
        } else {
            self.hosts.insert(host.to_owned(), addresses);
        }
        let mut affected = Vec::new();
        for (name, service) in &self.services {
            if service.hostname_endpoints.iter().any(|endpoint| endpoint.address == host) {
                affected.push((name.clone(), service.hostname_endpoints.clone()));
            }
        }
        for (name, endpoints) in affected {
            self.set(&name, &endpoints);
        }
    }

    /// Removes a service.
    pub fn remove(&mut self, service: &ServiceName) {
        if self.services.remove(service).is_some() {
            self.forget_name(service);
            self.serial = self.serial.wrapping_add(1);
        }
    }

    /// Removes all services for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&ServiceName) -> bool) {
        let gone: Vec<ServiceName> = self.services.keys().filter(|service| !keep(service)).cloned().collect();
        gone.iter().for_each(|service| self.remove(service));
    }

    fn forget_name(&mut self, service: &ServiceName) {
        if let Some(names) = self.namespaced.get_mut(service.name()) {
            names.retain(|name| name != service);
            if names.is_empty() {
                self.namespaced.remove(service.name());
            }
        }
        if let Some(namespace) = service.namespace()
            && let Some(count) = self.namespaces.get_mut(namespace)
        {
            *count -= 1;
            if *count == 0 {
                self.namespaces.remove(namespace);
            }
        }
    }

    /// Returns the service without a namespace that is called `name`, else the only one of that name in any namespace.
    pub(crate) fn service(&self, name: &str) -> Option<&Service> {
        self.services.get(name).or_else(|| match self.namespaced.get(name)?.as_slice() {
            [only] => self.services.get(only),
            _ => None,
        })
    }

    /// Returns the service `name` of `namespace`.
    pub(crate) fn service_of(&self, namespace: &str, name: &str) -> Option<&Service> {
        let names = self.namespaced.get(name)?;
        self.services.get(names.iter().find(|known| known.namespace() == Some(namespace))?)
    }

    /// True if `namespace` has services.
    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.namespaces.contains_key(namespace)
    }
}

impl Service {
    /// True if the service has replicas, but none of their addresses is known yet.
    pub(crate) fn is_unresolved(&self) -> bool {
        !self.replicas.is_empty() && self.replicas.iter().all(|replica| replica.addresses.is_empty())
    }

    pub(crate) fn replica(&self, index: ReplicaIndex) -> Option<&Replica> {
        let at = self.replicas.binary_search_by_key(&index, |replica| replica.index).ok()?;
        self.replicas.get(at)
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
