use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use icefield_plan::Endpoint;
use icefield_spec::{Name, ServiceName};
use tokio::sync::Notify;

use crate::names::{NameIndex, short_names};
use crate::replica::ReplicaView;
use crate::service::Service;
use crate::table::ServiceRecords;

/// The TTL of all answers in seconds, including negative ones.
pub const TTL: u32 = 1;

/// The known services of a cluster, with the addresses of their replicas.
#[derive(Debug, Default)]
pub struct Zone {
    pub(crate) cluster: Option<Name>,
    /// The zone's serial number, which increases with every change.
    pub(crate) serial: u32,
    services: HashMap<ServiceName, Service>,
    /// The services from [`Self::set_records`].
    overlay: HashMap<ServiceName, Arc<Service>>,
    /// The names and aliases of `overlay`, relative to the cluster's domain.
    pub(crate) overlay_names: NameIndex,
    /// The names outside the cluster's domain, if the zone is for a single replica.
    pub(crate) view: Option<ReplicaView>,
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

impl Zone {
    /// Creates the zone of an unknown cluster. Queries for the cluster's names fail until [`Self::set_cluster`] is called.
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn for_replica(view: ReplicaView) -> Self {
        Self { view: Some(view), ..Self::default() }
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
        let mut entry = Service::from_endpoints(service, endpoints, &self.hosts);
        if let Some(before) = self.services.get(service) {
            entry.was_queried = before.was_queried.load(Ordering::Relaxed).into();
        }
        self.add_name(service);
        self.services.insert(service.clone(), entry);
        self.loaded.notify_waiters();
        self.serial = self.serial.wrapping_add(1);
    }

    /// Replaces the records of the cluster network. They take precedence over those from [`Self::set`].
    ///
    /// An alias resolves as `ALIAS.icefield`, or as `ALIAS.NAMESPACE.icefield` if its service has a namespace.
    /// [`ServiceRecords::callers`] is ignored.
    pub fn set_records(&mut self, services: BTreeMap<ServiceName, ServiceRecords>) {
        for service in std::mem::take(&mut self.overlay).keys() {
            self.forget_name(service);
        }
        let mut names = Vec::new();
        for (service, records) in services {
            let entry = Arc::new(Service::from_records(&service, &records));
            for name in short_names(&service, &records) {
                let qualified = match service.namespace() {
                    Some(namespace) => format!("{name}.{namespace}"),
                    None => name,
                };
                names.push((qualified, Arc::clone(&entry)));
            }
            self.add_name(&service);
            self.overlay.insert(service, entry);
        }
        self.overlay_names = NameIndex::new(names);
        self.loaded.notify_waiters();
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

    fn contains(&self, service: &ServiceName) -> bool {
        self.services.contains_key(service) || self.overlay.contains_key(service)
    }

    /// Indexes the name of a service that is about to be inserted.
    fn add_name(&mut self, service: &ServiceName) {
        if let Some(namespace) = service.namespace()
            && !self.contains(service)
        {
            self.namespaced.entry(service.name().to_owned()).or_default().push(service.clone());
            *self.namespaces.entry(namespace.to_owned()).or_default() += 1;
        }
    }

    /// Removes the name of a service from the indexes, unless the zone still has records for it.
    fn forget_name(&mut self, service: &ServiceName) {
        if self.contains(service) {
            return;
        }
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

    /// Returns the service with this qualified name, and marks it as queried.
    fn query(&self, name: &str) -> Option<&Service> {
        let service = self.services.get(name);
        if let Some(service) = service {
            service.was_queried.store(true, Ordering::Relaxed);
        }
        self.overlay.get(name).map(Arc::as_ref).or(service)
    }

    /// Returns the service without a namespace that is called `name`, else the only one of that name in any namespace.
    pub(crate) fn service(&self, name: &str) -> Option<&Service> {
        self.query(name).or_else(|| match self.namespaced.get(name)?.as_slice() {
            [only] => self.query(only.as_str()),
            _ => None,
        })
    }

    /// Returns the service `name` of `namespace`.
    pub(crate) fn service_of(&self, namespace: &str, name: &str) -> Option<&Service> {
        let names = self.namespaced.get(name)?;
        self.query(names.iter().find(|known| known.namespace() == Some(namespace))?.as_str())
    }

    /// True if `namespace` has services.
    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.namespaces.contains_key(namespace)
    }
}
