//! Derives the node's mesh config from its node config and its running replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_plan::{NodeConfig, PlannedMesh, PlannedReplica, ReplicaId};
use icefield_runtime::data::trash::delete_or_warn;
use icefield_runtime::data::{DataDir, access};
use icefield_runtime::network::Ruleset;
use icefield_spec::{LocalService, Mesh, MeshConfig, Name, Run, ServiceName, Unit};
use tokio::sync::watch;

use super::AgentLoop;
use super::server_link::set;
use crate::host::shares_machine;
use crate::mesh::{AddressBook, Firewall, MeshInput, MeshState, MeshTargets};
use crate::replica::listening_addresses;

/// The state of the mesh on this node.
pub(super) struct NodeMesh {
    /// The allocated virtual IPs; `None` if the mesh is disabled.
    address_book: Option<AddressBook>,
    /// The mesh config derived from the node config alone.
    planned: Option<MeshInput>,
    /// The certificate manager's input: `planned`, plus terminating replicas and container addresses.
    pub(super) input: watch::Sender<Option<MeshInput>>,
    /// The mesh addresses that service discovery publishes.
    pub(super) published: watch::Sender<Arc<MeshTargets>>,
    state: MeshState,
}

impl NodeMesh {
    pub(super) fn open(dirs: &DataDir) -> Self {
        let address_book = AddressBook::read(&dirs.mesh_addresses());
        let published = watch::Sender::new(published(address_book.as_ref()));
        Self { address_book, planned: None, input: watch::Sender::new(None), published, state: MeshState::default() }
    }

    /// Returns the reason why a replica is blocked. It starts only once the proxy is ready to serve it.
    pub(super) fn blocked_reason(&self, id: &ReplicaId, unit: &Unit) -> Option<String> {
        let (is_ready, what) = match unit.run {
            Run::Mesh {} => (self.state.is_configured, "its configuration"),
            _ if !self.planned.as_ref()?.replicas.contains(id) => return None,
            _ => (self.state.served.as_ref().is_some_and(|served| served.contains(id)), "the mesh proxy"),
        };
        let reason = self.state.problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default();
        (!is_ready).then(|| format!("waiting for {what}{reason}"))
    }
}

fn published(address_book: Option<&AddressBook>) -> Arc<MeshTargets> {
    Arc::new(
        address_book
            .filter(|address_book| address_book.is_published)
            .map(|address_book| address_book.targets.clone())
            .unwrap_or_default(),
    )
}

/// Returns the TCP ports of a replica. A team may have declared UDP ports before the cluster got its mesh.
fn tcp_ports(node_config: &NodeConfig, id: &ReplicaId, replica: &PlannedReplica) -> impl Iterator<Item = (u16, Name)> {
    let udp: Vec<&Name> = node_config.unit(id).into_iter().flat_map(|planned| planned.unit.udp_ports()).collect();
    replica.ports.iter().filter(move |(name, _)| !udp.contains(name)).map(|(name, number)| (*number, name.clone()))
}

impl AgentLoop {
    /// Applies the mesh settings of the current node config, and updates the endpoint files.
    pub(super) fn plan_mesh(&mut self) {
        let (Some(node_config), dirs) = (self.generation.node_config(), &self.launcher.dirs) else { return };
        let firewall = self.firewall(&node_config.address);
        let address_book = node_config.mesh.as_ref().map(|mesh| {
            let address_book =
                self.mesh.address_book.clone().unwrap_or_default().with(&mesh.targets, firewall.is_some());
            AddressBook { is_published: address_book.is_published || self.mesh.state.served.is_some(), ..address_book }
        });
        match &address_book {
            _ if address_book == self.mesh.address_book => {}
            Some(address_book) => {
                address_book.write(&dirs.mesh_addresses());
                // The proxy watches the directory from its start on.
                if let Err(error) = access::ensure_listable_by_services(&dirs.mesh_endpoints()) {
                    tracing::warn!(%error, "cannot create the directory of the mesh's endpoints");
                }
            }
            None => self.mesh.state = MeshState::default(),
        }
        let proxy = node_config.replicas.keys().find(|id| id.service == *Mesh::NAME);
        self.mesh.planned =
            node_config.mesh.as_deref().zip(address_book.as_ref()).map(|(mesh, address_book)| MeshInput {
                config: self.mesh_config(node_config, mesh, address_book),
                zone: node_config.zone.clone(),
                replicas: node_config.replicas.keys().filter(|id| mesh.involves(&id.service)).cloned().collect(),
                proxy: proxy.map(|id| (id.clone(), self.user_of(node_config, id))),
                firewall,
                listeners: self.listeners(node_config, mesh),
                memory: proxy
                    .and_then(|id| node_config.unit(id))
                    .map(|planned| planned.unit.memory)
                    .unwrap_or_default(),
                is_enforcing: !mesh.permissive && address_book.is_published,
            });
        set(&self.mesh.published, published(address_book.as_ref()));
        self.requirements.use_endpoints(node_config, Arc::clone(&self.mesh.published.borrow()));
        self.update_mesh();
        if address_book.is_none() {
            self.remove_mesh();
        }
        self.mesh.address_book = address_book;
    }

    /// Removes the rules, keys and addresses of the mesh, if the node has had one.
    pub(super) fn remove_mesh(&mut self) {
        let Some(address_book) = self.mesh.address_book.take() else { return };
        if let (true, Ok(ruleset)) = (address_book.is_redirected, Ruleset::of(&self.launcher.drivers.host)) {
            Firewall(ruleset).remove();
        }
        delete_or_warn(&self.launcher.dirs.mesh());
        delete_or_warn(&self.launcher.dirs.mesh_addresses());
    }

    /// Returns the mesh firewall, if the node supports it.
    fn firewall(&self, address: &str) -> Option<Firewall> {
        let host = &self.launcher.drivers.host;
        let can = host.separates_users && !shares_machine(address);
        can.then(|| Ruleset::of(host).ok())?.map(Firewall)
    }

    fn user_of(&self, node_config: &NodeConfig, id: &ReplicaId) -> Option<u32> {
        self.launcher.accounts.user_of(&id.service, &node_config.unit(id)?.unit)
    }

    fn listeners(&self, node_config: &NodeConfig, mesh: &PlannedMesh) -> BTreeMap<u16, u32> {
        let mut listeners = BTreeMap::new();
        for (id, replica) in &node_config.replicas {
            let is_guarded = match node_config.unit(id).map(|planned| &planned.unit.run) {
                Some(Run::Mesh {}) => true,
                // These choose their users themselves.
                Some(Run::Container(container)) if container.host_network => false,
                _ => mesh.members.contains_key(&id.service),
            };
            let user = is_guarded.then(|| self.user_of(node_config, id)).flatten();
            listeners.extend(tcp_ports(node_config, id, replica).filter_map(|(port, _)| Some((port, user?))));
        }
        listeners
    }

    fn mesh_config(&self, node_config: &NodeConfig, mesh: &PlannedMesh, address_book: &AddressBook) -> MeshConfig {
        let mut local: BTreeMap<ServiceName, LocalService> = BTreeMap::new();
        let mut users: BTreeMap<u32, BTreeSet<&ServiceName>> = BTreeMap::new();
        for (id, replica) in &node_config.replicas {
            if let Some(user) = self.user_of(node_config, id) {
                users.entry(user).or_default().insert(&id.service);
            }
            if mesh.involves(&id.service) {
                let own = local.entry(id.service.clone()).or_default();
                own.directories.insert(self.launcher.dirs.replica(id).root().to_owned());
                if address_book.is_redirected {
                    own.containers.extend(replica.ip);
                }
                if let Some(rules) = mesh.members.get(&id.service) {
                    own.allow.clone_from(rules);
                    own.ports.extend(tcp_ports(node_config, id, replica));
                }
            }
        }
        for (user, services) in users.into_iter().filter(|(_, services)| services.len() == 1) {
            if let Some(own) = services.first().and_then(|service| local.get_mut(*service)) {
                own.users.insert(user);
            }
        }
        let address = node_config.address.clone();
        let targets = address_book.targets.clone();
        MeshConfig {
            address,
            is_redirected: address_book.is_redirected,
            report_only: mesh.report_only,
            authorities: String::new(),
            local,
            targets,
        }
    }

    /// Sends the certificate manager the desired mesh config, including terminating replicas and container addresses.
    pub(super) fn update_mesh(&self) {
        let Some((mut input, node_config)) = self.mesh.planned.clone().zip(self.generation.node_config()) else {
            return set(&self.mesh.input, None);
        };
        let before = self.mesh.input.borrow().as_ref().map(|before| before.config.clone());
        let config = &mut input.config;
        let mut ports: BTreeSet<u16> =
            node_config.replicas.values().flat_map(|replica| replica.ports.values().copied()).collect();
        for (id, run) in self.runs.iter().filter(|(_, run)| run.process.is_some()) {
            let incarnation = &run.spec.incarnation;
            let is_ending = node_config.replicas.get(id).is_none_or(|replica| replica.revision != incarnation.revision);
            if let Some((before, known)) =
                before.as_ref().and_then(|before| Some((before, before.local.get(&id.service)?)))
                && is_ending
            {
                // A terminating replica may need to call other services to finish its requests.
                let fresh = || LocalService {
                    allow: known.allow.clone(),
                    users: known.users.clone(),
                    ..LocalService::default()
                };
                let own = config.local.entry(id.service.clone()).or_insert_with(fresh);
                own.directories.insert(run.dirs.root().to_owned());
                let kept = incarnation
                    .ports
                    .iter()
                    .filter(|(_, number)| known.ports.contains_key(number) && ports.insert(**number));
                own.ports.extend(kept.map(|(name, number)| (*number, name.clone())));
                for (name, addresses) in &before.targets {
                    config.targets.entry(name.clone()).or_insert_with(|| addresses.clone());
                }
            }
            if let Some(own) = config.local.get_mut(&id.service)
                && config.is_redirected
            {
                own.containers.extend(incarnation.ip);
            }
        }
        self.exclude_host_ports(&mut input, before.as_ref());
        set(&self.mesh.input, Some(input));
    }

    /// Excludes the ports of host processes, or a tenant could block sshd by declaring its port. A replica starts only once the mesh has
    /// its ports, so anything already bound to a new port is not a replica.
    fn exclude_host_ports(&self, input: &mut MeshInput, before: Option<&MeshConfig>) {
        let ports = |config: &MeshConfig| -> BTreeSet<u16> {
            config.local.values().flat_map(|local| local.ports.keys().copied()).collect()
        };
        let running =
            self.runs.iter().filter(|(_, run)| run.process.is_some()).flat_map(|(_, run)| run.spec.tcp_ports());
        let known: BTreeSet<u16> =
            before.into_iter().flat_map(ports).chain(running.map(|(_, number)| number)).collect();
        let new = &ports(&input.config) - &known;
        if input.firewall.is_none() || new.is_empty() {
            return;
        }
        for port in listening_addresses().map(|address| address.port()).filter(|port| new.contains(port)) {
            input.listeners.remove(&port);
            for local in input.config.local.values_mut() {
                local.ports.remove(&port);
            }
        }
    }

    pub(super) fn on_mesh_changed(&mut self, state: MeshState) {
        if self.mesh.planned.is_none() {
            return;
        }
        self.mesh.state = state;
        if self.mesh.state.served.is_some()
            && self.mesh.address_book.as_ref().is_some_and(|address_book| !address_book.is_published)
        {
            self.plan_mesh();
            self.schedule_file_check();
        }
        self.request_missing();
    }

    /// Returns the reason why the mesh is degraded on this node.
    pub(super) fn mesh_problem(&self) -> Option<String> {
        let (node_config, planned) = self.generation.node_config().zip(self.mesh.planned.as_ref())?;
        let is_open = planned.is_enforcing && planned.firewall.is_none() && !shares_machine(&node_config.address);
        let open =
            "the mesh can be bypassed: firewalling service ports needs root and nft (Debian: apt install nftables)";
        self.mesh.state.problem.clone().or_else(|| is_open.then(|| open.into()))
    }
}
