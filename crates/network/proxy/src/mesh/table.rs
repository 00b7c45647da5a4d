//! The mesh config, indexed for lookups by connections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use icefield_pki::{Bundle, ServiceCredential};
use icefield_spec::{Backend, LocalService, MeshAddresses, MeshConfig, ProxyConfig, Revision, ServiceName};
use rustls::{ClientConfig, ServerConfig};

use crate::balancer::{Balancer, Candidate};
use crate::directory::ReplicaRegistry;
use crate::replica::Replica;

/// The services of this node that have a certificate.
#[derive(Default)]
pub(crate) struct Identities {
    pub(super) all: HashMap<ServiceName, Arc<Identity>>,
    /// The hash of the config that the identities were loaded from.
    pub(super) config: Option<Revision>,
}

/// A local service with its mTLS credentials.
pub(crate) struct Identity {
    pub(crate) name: ServiceName,
    pub(super) local: LocalService,
    /// The revision of the service's mesh authorization rules, which is reported with each denied call.
    pub(super) rules: Revision,
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
}

#[derive(Default)]
pub(crate) struct MeshTable {
    pub(super) identities: Arc<Identities>,
    pub(super) is_redirected: bool,
    pub(super) report_only: bool,
    /// The local replicas, by port number.
    pub(super) local_replicas: HashMap<u16, Balancer>,
    /// The upstream services, by their first mesh address.
    targets: BTreeMap<Ipv4Addr, Target>,
}

struct Target {
    service: ServiceName,
    addresses: MeshAddresses,
    /// The replicas, by virtual port.
    ports: BTreeMap<u16, Replicas>,
}

struct Replicas {
    any: Balancer,
    /// The individual replicas, by their own mesh address.
    single: BTreeMap<Ipv4Addr, Arc<Replica>>,
}

impl Identities {
    /// Reads the certificates of `config`.
    pub(crate) fn of(config: &ProxyConfig) -> Self {
        let Some(mesh) = &config.mesh else { return Self::default() };
        // Certificates are empty until a server has issued them.
        let bundle = Bundle::from_pem(&mesh.authorities).ok();
        let identity = |(name, local): (&ServiceName, &LocalService)| {
            let Some((bundle, credential)) = bundle.as_ref().zip(ServiceCredential::from_pem(&local.credential).ok())
            else {
                if !local.credential.is_empty() {
                    tracing::warn!(throttled = true, service = %name, "ignoring an unusable mesh certificate");
                }
                return None;
            };
            let rules = Revision::of(&(mesh.report_only, &local.allow));
            let client = credential.client_config(bundle);
            let server = credential.server_config(bundle);
            Some((name.clone(), Arc::new(Identity { name: name.clone(), local: local.clone(), rules, client, server })))
        };
        Self { all: mesh.local.iter().filter_map(identity).collect(), config: Some(Revision::of(mesh)) }
    }
}

impl MeshTable {
    pub(crate) fn new(config: &MeshConfig, identities: Arc<Identities>, directory: &mut ReplicaRegistry) -> Self {
        let own = config.local.values().flat_map(|local| local.ports.keys()).filter_map(|port| {
            let replica = directory.replica(&config.address, *port, None, false)?;
            Some((*port, Balancer::of([Candidate { replica, weight: 1, is_near: true }])))
        });
        let local_replicas = own.collect();
        let own_node = directory.address_of(&config.address);
        let target = |(service, addresses): (&ServiceName, &MeshAddresses)| {
            let ports = addresses.ports.iter().map(|(name, number)| {
                let backend = Backend { service: service.clone(), port: Some(name.clone()), weight: 1 };
                let all = directory.candidates(&backend, true);
                let single = all.iter().map(|(index, one)| (addresses.of(*index), Arc::clone(&one.replica))).collect();
                let all = all.into_iter().map(|(_, one)| one).collect();
                let any = Balancer::preferring_node(if addresses.prefers_own_node { own_node } else { None }, all);
                (*number, Replicas { single, any })
            });
            (addresses.first, Target { service: service.clone(), addresses: addresses.clone(), ports: ports.collect() })
        };
        let targets = config.targets.iter().map(target).collect();
        Self {
            identities,
            is_redirected: config.is_redirected,
            report_only: config.report_only,
            local_replicas,
            targets,
        }
    }

    pub(crate) fn identity(&self, service: &ServiceName) -> Option<&Arc<Identity>> {
        self.identities.all.get(service)
    }

    fn find(&self, address: SocketAddrV4) -> Option<(&MeshAddresses, &Replicas)> {
        let (first, target) = self.targets.range(..=*address.ip()).next_back()?;
        let is_own = address.ip().to_bits() - first.to_bits() <= target.addresses.replicas;
        is_own.then_some((&target.addresses, target.ports.get(&address.port())?))
    }

    /// Returns the service behind a mesh address.
    pub(crate) fn service_at(&self, address: SocketAddrV4) -> Option<&ServiceName> {
        self.targets.range(..=*address.ip()).next_back().map(|(_, target)| &target.service)
    }

    /// Returns true if an address uses per-request load balancing; `None` if it belongs to no service.
    pub(super) fn is_balanced(&self, address: SocketAddrV4) -> Option<bool> {
        self.find(address).map(|(addresses, _)| addresses.is_balanced)
    }

    /// Returns the balancer for a mesh address; `None` if it has no replicas.
    pub(crate) fn replicas_at(&self, address: SocketAddrV4) -> Option<&Balancer> {
        let (addresses, replicas) = self.find(address)?;
        (*address.ip() == addresses.first && !replicas.single.is_empty()).then_some(&replicas.any)
    }

    /// Returns the replica behind a per-replica mesh address.
    pub(super) fn replica_at(&self, address: SocketAddrV4) -> Option<&Arc<Replica>> {
        self.find(address)?.1.single.get(address.ip())
    }

    /// Returns the addresses that the worker must bind itself.
    pub(super) fn listening_addresses(&self) -> BTreeSet<SocketAddrV4> {
        /// Extra addresses to listen on. A caller may discover a new replica just before the proxy does.
        const SPARE_ADDRESSES: u32 = 2;
        let mut all = BTreeSet::new();
        if !self.is_redirected {
            for Target { addresses, ports, .. } in self.targets.values() {
                let first = addresses.first.to_bits();
                for (port, replicas) in ports {
                    let used = replicas.single.keys().next_back().map_or(0, |last| last.to_bits() - first);
                    let count =
                        if addresses.is_balanced { 0 } else { (used + SPARE_ADDRESSES).min(addresses.replicas) };
                    all.extend((first..=first + count).map(|address| SocketAddrV4::new(address.into(), *port)));
                }
            }
        }
        all
    }
}
