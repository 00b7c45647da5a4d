//! The registry of upstream replicas. They outlive a routing table, so they keep their connections and statistics across reloads.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use icefield_spec::{Backend, Name, ReplicaIndex, ServiceName, ServiceRef};
use serde::Deserialize;

use crate::balancer::{Balancer, Candidate};
use crate::on_demand::OnDemandBackend;
use crate::replica::Replica;

/// An entry in an endpoints file.
#[derive(Deserialize)]
struct Endpoint {
    index: ReplicaIndex,
    address: String,
    ports: BTreeMap<Name, u16>,
    zone: Option<String>,
    weight: Option<u16>,
}

/// The address of a replica, and its [`Replica::tunnel`].
type Key = (SocketAddr, Option<ServiceName>);

#[derive(Default)]
pub(crate) struct ReplicaRegistry {
    endpoints: HashMap<ServiceName, Arc<[Endpoint]>>,
    /// The services that had endpoints in the previous table. Slow start applies only to replicas that are added to these.
    established: BTreeSet<ServiceName>,
    zone: Option<String>,
    /// The addresses of nodes by their host names.
    hosts: HashMap<String, Option<IpAddr>>,
    replicas: HashMap<Key, Arc<Replica>>,
    /// The replicas of the previous table that the next one has not reused yet.
    previous_replicas: HashMap<Key, Arc<Replica>>,
    /// The balancers for the next table, which its routes share.
    balancers: HashMap<(ServiceName, Option<Name>), Balancer>,
    on_demand: HashMap<(ServiceName, Option<Name>), Arc<OnDemandBackend>>,
}

impl ReplicaRegistry {
    /// Begins a new table: reads the endpoints of `services` in `directory`.
    pub(crate) fn begin(&mut self, directory: &Path, services: &BTreeSet<&ServiceName>, zone: Option<&str>) {
        self.endpoints.retain(|service, _| services.contains(service));
        self.established =
            self.endpoints.iter().filter(|(_, all)| !all.is_empty()).map(|(name, _)| name.clone()).collect();
        for &service in services {
            let path = directory.join(format!("{}.json", ServiceRef::from(service.clone()).file_name()));
            // The agent deletes a service's file just before it removes the routes, so keep the last known list.
            if let Some(endpoints) = fs::read(path).ok().and_then(|json| serde_json::from_slice(&json).ok()) {
                self.endpoints.insert(service.clone(), endpoints);
            }
        }
        self.zone = zone.map(Into::into);
        self.previous_replicas = std::mem::take(&mut self.replicas);
    }

    /// Finishes a table. Returns the replicas that are no longer listed.
    pub(crate) fn finish(&mut self) -> impl Iterator<Item = Arc<Replica>> + use<> {
        let unused =
            self.on_demand.extract_if(|key, _| self.balancers.get(key).is_none_or(|used| used.on_demand.is_empty()));
        unused.for_each(|(_, backend)| backend.close());
        self.balancers.clear();
        std::mem::take(&mut self.previous_replicas).into_values()
    }

    /// Returns the finished table's backends that scale to zero.
    pub(crate) fn on_demand(&self) -> Vec<Arc<OnDemandBackend>> {
        self.on_demand.values().cloned().collect()
    }

    /// Returns the balancer for a backend of a gateway.
    pub(crate) fn balancer(&mut self, backend: &Backend, is_on_demand: bool) -> Balancer {
        let key = (backend.service.clone(), backend.port.clone());
        if let Some(known) = self.balancers.get(&key) {
            return known.clone();
        }
        // All entries of a service whose requests the mesh balances have the same address.
        let mut seen = BTreeSet::new();
        let all = self.candidates(backend, false).into_iter().map(|(_, candidate)| candidate);
        let mut balancer = Balancer::of(all.filter(|candidate| seen.insert(candidate.replica.address)));
        if is_on_demand {
            let new = || Arc::new(OnDemandBackend::new(backend.service.clone()));
            let on_demand = self.on_demand.entry(key.clone()).or_insert_with(new);
            on_demand.set_replicas(balancer.clone());
            balancer.on_demand.push(Arc::clone(on_demand));
        }
        self.balancers.entry(key).or_insert(balancer).clone()
    }

    /// Returns the healthy replicas of a backend, each with its index.
    pub(crate) fn candidates(&mut self, backend: &Backend, is_tunnelled: bool) -> Vec<(ReplicaIndex, Candidate)> {
        let endpoints = self.endpoints.get(&backend.service).cloned().unwrap_or_default();
        let tunnel = is_tunnelled.then_some(&backend.service);
        let is_new = self.established.contains(&backend.service);
        let candidate = |endpoint: &Endpoint| {
            let replica = self.replica(&endpoint.address, *backend.port_of(&endpoint.ports)?, tunnel, is_new)?;
            let is_near = self.zone.is_some() && endpoint.zone == self.zone;
            Some((endpoint.index, Candidate { replica, weight: endpoint.weight.unwrap_or(1), is_near }))
        };
        endpoints.iter().filter_map(candidate).collect()
    }

    /// Returns the replica at a port of `host`; `None` if the host name does not resolve.
    pub(crate) fn replica(
        &mut self,
        host: &str,
        port: u16,
        tunnel: Option<&ServiceName>,
        is_new: bool,
    ) -> Option<Arc<Replica>> {
        let address = self.address_of(host)?;
        let known = |key: &Key| {
            self.previous_replicas.remove(key).unwrap_or_else(|| Replica::new(key.0, key.1.clone(), is_new).into())
        };
        Some(Arc::clone(
            self.replicas.entry((SocketAddr::new(address, port), tunnel.cloned())).or_insert_with_key(known),
        ))
    }

    /// Resolves `host` to an IP address; `None` if resolution fails.
    pub(crate) fn address_of(&mut self, host: &str) -> Option<IpAddr> {
        host.parse().ok().or_else(|| *self.hosts.entry(host.into()).or_insert_with(|| resolve_host(host)))
    }

    /// Re-resolves the host names.
    pub(crate) fn refresh_hosts(&mut self) {
        self.hosts.iter_mut().for_each(|(name, address)| *address = resolve_host(name).or(*address));
    }

    /// Readmits replicas whose ejection has expired, and closes idle upstream connections.
    pub(crate) fn sweep(&self, now: Instant) {
        self.replicas.values().for_each(|replica| replica.sweep(now));
    }
}

fn resolve_host(name: &str) -> Option<IpAddr> {
    let found = (name, 0).to_socket_addrs();
    let found =
        found.inspect_err(|error| tracing::warn!(throttled = true, name, %error, "cannot resolve a node's host name"));
    Some(found.ok()?.next()?.ip())
}
