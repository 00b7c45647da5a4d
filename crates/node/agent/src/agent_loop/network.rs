//! Tells the cluster network about the node's replicas, and delays their start until its rules know them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use icefield_datapath::{HostUsers, RunningSandbox};
use icefield_plan::{NodeConfig, NodeLink, PlannedReplica, ReplicaId};
use icefield_runtime::accounts::{ContainerIds, SERVICE_UIDS};
use icefield_runtime::driver::Drivers;
use icefield_runtime::network::Attachment;
use icefield_spec::{ClusterNetwork, Run, ServiceName};
use tokio::sync::watch;

use super::AgentLoop;
use super::server_link::set;
use crate::host::sshd_ports;
use crate::network::{LocalWorkloads, NetworkStatus, NodeDatapath};
use crate::replica::{listening_addresses, used_addresses};

/// The main loop's handle to the network reconciler.
pub(super) struct NetworkHandle {
    pub(super) link: NodeLink,
    pub(super) datapath: Arc<NodeDatapath>,
    pub(super) local: watch::Sender<Option<LocalWorkloads>>,
    pub(super) status: NetworkStatus,
    /// The UIDs of the replicas in the node config.
    planned_users: HostUsers,
    /// The ports of host processes in the node config that other processes had bound when it arrived.
    occupied: OccupiedPorts,
}

/// Ports that are bound on the machine. Those of sshd count even while it is down.
#[derive(Default)]
struct OccupiedPorts {
    tcp: BTreeSet<u16>,
    /// Those of either protocol.
    any: BTreeSet<u16>,
}

impl OccupiedPorts {
    fn among(ports: &BTreeSet<u16>) -> Self {
        let tcp = listening_addresses().map(|address| address.port()).chain(sshd_ports("/etc/ssh".as_ref()));
        Self { tcp: ports & &tcp.collect(), any: ports & &used_addresses().map(|address| address.port()).collect() }
    }
}

impl NetworkHandle {
    pub(super) fn new(link: NodeLink, drivers: &Arc<Drivers>) -> Self {
        Self {
            datapath: Arc::new(NodeDatapath::new(Arc::clone(drivers), link.user_mode)),
            link,
            local: watch::Sender::new(None),
            status: NetworkStatus::default(),
            planned_users: HostUsers::default(),
            occupied: OccupiedPorts::default(),
        }
    }

    pub(super) fn attachment(&self, id: &ReplicaId) -> Option<&Attachment> {
        self.status.replicas.get(id)?.as_ref()
    }

    pub(super) fn error(&self) -> Option<&String> {
        self.status.error.as_ref().or(self.status.peer_error.as_ref()).or(self.status.path_error.as_ref())
    }

    /// True if the applied rules identify a service by the UIDs that its next process will have.
    fn knows_users(&self, service: &ServiceName) -> bool {
        let applied = self.status.users.services.get(service).map_or(&[][..], Vec::as_slice);
        self.planned_users.services.get(service).into_iter().flatten().all(|uids| applied.contains(uids))
    }
}

/// Records that a service runs as `uid`, which for a container is the first of its range.
fn add_user(users: &mut HostUsers, service: &ServiceName, uid: u32) {
    let count = if ContainerIds::HOST_ID_RANGE.contains(&uid) { ContainerIds::SIZE } else { 1 };
    let uids: RangeInclusive<u32> = uid..=uid + (count - 1);
    let known = users.services.entry(service.clone()).or_default();
    // Nothing tells a service that runs as root from the agent.
    if uid != 0 && !known.contains(&uids) {
        known.push(uids);
    }
}

impl AgentLoop {
    /// Looks up the users for a new node config.
    pub(super) fn plan_network(&mut self) {
        let Some(node_config) = self.generation.node_config() else { return };
        if node_config.network.is_none() || self.network.link.user_mode {
            return;
        }
        let reserved = vec![SERVICE_UIDS, ContainerIds::HOST_ID_RANGE];
        let mut users = HostUsers { reserved, ..HostUsers::default() };
        for id in node_config.replicas.keys() {
            let Some(planned) = node_config.unit(id) else { continue };
            match self.launcher.accounts.socket_user(&id.service, &planned.unit) {
                uid if matches!(planned.unit.run, Run::Mesh {}) => users.mesh_proxy = uid,
                Some(uid) => add_user(&mut users, &id.service, uid),
                None => {}
            }
        }
        let namespaces = node_config.log_sinks.values().filter_map(|sink| sink.namespace.as_ref());
        // The sinks of a namespace that has left the node may still be flushing.
        let draining = self.log_sinks.namespaces();
        for namespace in namespaces.chain(&draining) {
            users.requests.extend(self.launcher.accounts.requests_user(namespace).map(|uid| (namespace.clone(), uid)));
        }
        self.network.planned_users = users;

        let host_processes = node_config.replicas.values().filter(|replica| replica.ip.is_none());
        let declared: BTreeSet<u16> = host_processes.flat_map(|replica| replica.ports.values().copied()).collect();
        self.network.occupied =
            if declared.is_empty() { OccupiedPorts::default() } else { OccupiedPorts::among(&declared) };
        self.network.occupied = self.occupied_ports();
    }

    /// Returns the occupied ports without those of running replicas. One that has only the UDP port does not explain a TCP listener.
    fn occupied_ports(&self) -> OccupiedPorts {
        let running = self.runs.iter().filter(|(_, run)| run.process.is_some());
        let own_tcp = running.flat_map(|(_, run)| run.spec.tcp_ports()).map(|(_, number)| number).collect();
        let OccupiedPorts { tcp, any } = &self.network.occupied;
        OccupiedPorts { tcp: tcp - &own_tcp, any: any - &self.runs.ports().collect() }
    }

    /// Sends the reconciler the current users and ports.
    pub(super) fn update_network(&self) {
        let Some(node_config) = self.generation.node_config() else { return };
        if node_config.network.is_none() && self.network.local.borrow().is_none() {
            return;
        }
        let mut users = self.network.planned_users.clone();
        let mut running = BTreeMap::new();
        for (id, run) in self.runs.iter().filter(|(_, run)| run.process.is_some()) {
            let incarnation = &run.spec.incarnation;
            if let Some(ip) = incarnation.ip {
                running.insert(
                    ip,
                    RunningSandbox {
                        service: id.service.clone(),
                        ports: incarnation.ports.values().copied().collect(),
                    },
                );
            }
            // A terminating replica is no longer in the node config.
            if let Some(account) = &run.spec.account
                && !self.network.link.user_mode
                && (incarnation.ip.is_none() || SERVICE_UIDS.contains(&account.uid))
            {
                add_user(&mut users, &id.service, account.uid);
            }
        }
        let OccupiedPorts { tcp, any } = self.occupied_ports();
        let occupied = &tcp | &any;
        let mesh = Arc::clone(&self.mesh.published.borrow());
        let cluster = node_config.cluster.clone();
        set(&self.network.local, Some(LocalWorkloads { cluster, users, running, occupied, mesh }));
    }

    /// Explains a connection of a replica that its egress policy has recently denied.
    pub(super) fn denied_egress(&self, id: &ReplicaId) -> Option<String> {
        let attachment = self.network.attachment(id)?;
        let destination = self.network.status.denied.get(&attachment.address)?;
        let rule = if *destination.ip() == attachment.gateway {
            format!("nodes:{}", destination.port())
        } else {
            destination.to_string()
        };
        Some(format!(
            "its connection to {destination} was denied; to allow it, add \"{rule}\" to namespace(egress = [\"internet\"])"
        ))
    }

    /// Returns the replicas that wait for the cluster network, each with the reason.
    pub(super) fn waiting_for_network(&self, node_config: &NodeConfig) -> BTreeMap<ReplicaId, String> {
        let waiting = node_config
            .replicas
            .iter()
            .filter_map(|(id, replica)| Some((id.clone(), self.network_wait_reason(node_config, id, replica)?)));
        waiting.collect()
    }

    fn network_wait_reason(
        &self,
        node_config: &NodeConfig,
        id: &ReplicaId,
        replica: &PlannedReplica,
    ) -> Option<String> {
        let network = &self.network;
        let unit = &node_config.unit(id)?.unit;
        // Without its driver, the start fails with a more useful message.
        self.launcher.drivers.of(unit).ok()?;
        let run = &unit.run;
        let is_ready = if run.has_own_network() {
            if replica.ip.is_none() {
                return Some(match node_config.network {
                    Some(_) => format!("all {} addresses of the node are in use", ClusterNetwork::REPLICA_OCTETS.len()),
                    None => "the cluster's range has no subnet left for the node".into(),
                });
            }
            let mut others = self.runs.iter().filter(|(other, run)| *other != id && run.process.is_some());
            if let Some((holder, _)) = others.find(|(_, run)| run.spec.incarnation.ip == replica.ip) {
                let holder = super::runs::name_for(id, holder);
                return Some(format!("waiting for its address, until {holder} has stopped"));
            }
            network.attachment(id).map(|attachment| attachment.address) == replica.ip
                && network.knows_users(&id.service)
        } else {
            // A plain program also runs on a node whose datapath fails, which `status` shows.
            let is_exempt = node_config.network.is_none()
                || network.link.user_mode
                || network.status.error.is_some()
                || matches!(run, Run::Mesh {});
            is_exempt || network.status.replicas.contains_key(id) && network.knows_users(&id.service)
        };
        let cause = network.status.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        (!is_ready).then(|| format!("waiting for the cluster network{cause}"))
    }

    pub(super) fn on_network_changed(&mut self, status: NetworkStatus) {
        let before = self.network.error().cloned();
        self.network.status = status;
        if let Some(error) = self.network.error().filter(|error| Some(*error) != before.as_ref()) {
            tracing::warn!(error, "the cluster network is failing");
        }
        self.request_missing();
    }
}
