use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use icefield_backoff::jitter;
use icefield_datapath::{DatapathConfig, DatapathReport, DeniedEgress, HostUsers, RunningSandbox};
use icefield_dns::{Forward, NameTable, Zone};
use icefield_plan::{NodeNetwork, ReplicaId};
use icefield_runtime::data::DataDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::network::Attachment;
use icefield_runtime::time::wait_at_most;
use icefield_spec::{ClusterNetwork, Name, ServiceName};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use super::link::key_file;
use super::{NetworkWatcher, NodeDatapath, names, probe};
use crate::discovery::ReadyEndpoints;
use crate::mesh::MeshTargets;
use crate::outbox::Outbox;

/// The interval at which everything is applied again: other programs may change routes, and wireguard-go may die.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a new peer has no handshake, and the time for which it applies.
const HANDSHAKE_RETRY: Duration = Duration::from_secs(1);
const HANDSHAKE_RETRY_PERIOD: Duration = Duration::from_secs(4);
/// The time without a handshake after which a tunnel is reported as broken.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// The facts about the node's replicas that the agent's loop contributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalWorkloads {
    pub(crate) cluster: Name,
    pub(crate) users: HostUsers,
    pub(crate) running: BTreeMap<Ipv4Addr, RunningSandbox>,
    pub(crate) occupied: BTreeSet<u16>,
    pub(crate) mesh: Arc<MeshTargets>,
}

/// The state of the cluster network on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NetworkStatus {
    /// The local replicas whose rules are in place; sandboxes with their attachments.
    pub(crate) replicas: BTreeMap<ReplicaId, Option<Attachment>>,
    /// The UIDs in those rules.
    pub(crate) users: HostUsers,
    /// The connections that egress policies have recently denied.
    pub(crate) denied: DeniedEgress,
    /// The services whose endpoints are needed.
    pub(crate) services: BTreeSet<ServiceName>,
    /// The reason why the datapath cannot be updated.
    pub(crate) error: Option<String>,
    /// The reason why some other nodes cannot be reached.
    pub(crate) peer_error: Option<String>,
    /// A path on which the probes are lost.
    pub(crate) path_error: Option<String>,
}

/// The task that keeps the datapath and the names up to date.
pub(crate) struct NetworkReconciler {
    pub(crate) dirs: DataDir,
    pub(crate) datapath: Arc<NodeDatapath>,
    /// `None` until the node takes part in the network.
    pub(crate) local: watch::Receiver<Option<LocalWorkloads>>,
    pub(crate) ready: watch::Receiver<ReadyEndpoints>,
    pub(crate) agent_port: u16,
    /// The zone, the address and the upstreams of the agent's own DNS server.
    pub(crate) zone: Arc<RwLock<Zone>>,
    pub(crate) dns: Option<SocketAddr>,
    pub(crate) forward: Forward,
}

/// The results of earlier passes.
#[derive(Default)]
struct AppliedNetwork {
    config: Option<DatapathConfig>,
    names: Option<NameTable>,
    status: NetworkStatus,
    inbound_endpoints: BTreeMap<Name, SocketAddr>,
    /// The view and the tunnel's MTU in bytes, for the probes.
    probed: watch::Sender<Option<(Arc<NodeNetwork>, usize)>>,
    /// The peers without a handshake, each with the time since when.
    disconnected: BTreeMap<Name, Instant>,
}

impl NetworkReconciler {
    /// Runs until it is cancelled, and reports each change of the status.
    #[tracing::instrument(name = "cluster_network", skip_all)]
    pub(crate) async fn run(mut self, watcher: NetworkWatcher, events: Outbox<NetworkStatus>) {
        if self.local.wait_for(Option::is_some).await.is_ok() {
            let (view_sender, views) = watch::channel(None);
            let (host_sender, hosts) = watch::channel(BTreeMap::new());
            tokio::join!(
                watcher.run(view_sender),
                resolve_hosts(views.clone(), host_sender),
                self.reconcile(views, hosts, events)
            );
        }
    }

    async fn reconcile(
        &mut self,
        mut views: watch::Receiver<Option<Arc<NodeNetwork>>>,
        mut hosts: watch::Receiver<BTreeMap<String, IpAddr>>,
        events: Outbox<NetworkStatus>,
    ) {
        let inbound_endpoints = record::read_or_warn(&self.inbound_endpoints_file()).unwrap_or_default();
        let mut applied = AppliedNetwork { inbound_endpoints, ..AppliedNetwork::default() };
        let mut refresh_at = Instant::now();
        let (path_sender, mut path_errors) = watch::channel(None);
        let mut probes = JoinSet::new();
        probes.spawn(probe_paths(applied.probed.subscribe(), path_sender));
        loop {
            let inputs = views.borrow_and_update().clone().zip(self.local.borrow_and_update().clone());
            if let Some((network, local)) = inputs {
                let config = DatapathConfig {
                    backends: names::backends(&network, &self.ready.borrow_and_update()),
                    network,
                    resolved: hosts.borrow_and_update().clone(),
                    users: local.users.clone(),
                    running: local.running.clone(),
                    occupied: local.occupied.clone(),
                    agent_port: self.agent_port,
                    key_file: key_file(&self.dirs),
                    inbound_endpoints: applied.inbound_endpoints.clone(),
                    stale_targets: BTreeSet::new(),
                };
                let before = applied.status.clone();
                applied.status.path_error.clone_from(&path_errors.borrow_and_update());
                if applied.config.as_ref() != Some(&config) || refresh_at <= Instant::now() {
                    applied.status.error = self.apply(&config, &mut applied).await.err().map(|error| error.to_string());
                    let is_connecting =
                        applied.disconnected.values().any(|since| since.elapsed() < HANDSHAKE_RETRY_PERIOD);
                    refresh_at =
                        Instant::now() + if is_connecting { jitter(HANDSHAKE_RETRY) } else { REFRESH_INTERVAL };
                }
                if let Err(error) = self.publish_names(&config, &local, &mut applied) {
                    applied.status.error.get_or_insert(error.to_string());
                }
                if applied.status != before {
                    events.send(applied.status.clone());
                }
            }
            tokio::select! {
                Ok(()) = views.changed() => {}
                Ok(()) = hosts.changed() => {}
                Ok(()) = path_errors.changed() => {}
                Ok(()) = self.local.changed() => {}
                Ok(()) = self.ready.changed() => {}
                () = sleep_until(refresh_at), if applied.config.is_some() => {}
            }
        }
    }

    async fn apply(&self, config: &DatapathConfig, applied: &mut AppliedNetwork) -> io::Result<()> {
        let network = &config.network;
        let former_targets =
            applied.config.replace(config.clone()).map(|before| before.nat_targets()).unwrap_or_default();
        applied.status.services = config.backends.keys().cloned().collect();
        let request = DatapathConfig { stale_targets: &former_targets - &config.nat_targets(), ..config.clone() };
        let datapath = Arc::clone(&self.datapath);
        let (report, namespace) = spawn_blocking(move || datapath.apply(&request)).await??;

        let attachment = |address| Attachment {
            address,
            gateway: network.node.subnet.addr(),
            range: network.settings.range,
            mtu: report.mtu,
            namespace: namespace.clone(),
            names: self.names_file(),
        };
        let placed = network.local_replicas().filter(|(_, replica)| !replica.terminating);
        applied.status.replicas = placed
            .map(|(name, replica)| (ReplicaId::new(name.clone(), replica.index), replica.ip.map(attachment)))
            .collect();
        applied.status.users.clone_from(&config.users);
        applied.status.denied.clone_from(&report.denied);
        applied.record_peers(network, &report);
        // Without root, the agent is outside of the cluster network.
        if namespace.is_none() {
            applied.probed.send_replace(Some((Arc::clone(network), report.mtu as usize)));
        }
        if report.inbound_endpoints != applied.inbound_endpoints {
            applied.inbound_endpoints.clone_from(&report.inbound_endpoints);
            let file = self.inbound_endpoints_file();
            if let Err(error) =
                spawn_blocking(move || record::write(&file, &report.inbound_endpoints, Durability::PowerLoss)).await?
            {
                tracing::warn!(%error, "cannot save the endpoints of the peers behind NAT");
            }
        }
        Ok(())
    }

    fn publish_names(
        &self,
        config: &DatapathConfig,
        local: &LocalWorkloads,
        applied: &mut AppliedNetwork,
    ) -> Result<(), record::RecordError> {
        let table = NameTable {
            cluster: local.cluster.clone(),
            node_address: config.network.node.subnet.addr(),
            range: config.network.settings.range,
            forward: self.forward.clone(),
            agent: self.dns,
            services: names::sandbox_records(config, &local.mesh),
        };
        if applied.names.as_ref() != Some(&table) {
            self.zone.write().set_records(names::host_records(&config.network, table.services.clone()));
            record::publish(&self.names_file(), &table)?;
            applied.names = Some(table);
        }
        Ok(())
    }

    fn names_file(&self) -> PathBuf {
        self.dirs.network().join("names.json")
    }

    fn inbound_endpoints_file(&self) -> PathBuf {
        self.dirs.network().join("inbound-endpoints.json")
    }
}

impl AppliedNetwork {
    fn record_peers(&mut self, network: &NodeNetwork, report: &DatapathReport) {
        let expected =
            report.disconnected.iter().filter(|name| network.peers.get(*name).is_some_and(|peer| !peer.lost));
        let since = |name: &Name| (name.clone(), self.disconnected.get(name).copied().unwrap_or_else(Instant::now));
        self.disconnected = expected.map(since).collect();
        let broken =
            self.disconnected.iter().find(|(_, since)| since.elapsed() >= HANDSHAKE_TIMEOUT).map(|(name, _)| {
                format!(
                    "no WireGuard handshake with node {name}; open UDP port {} between them",
                    ClusterNetwork::WIREGUARD_PORT
                )
            });
        self.status.peer_error = report.peer_error.clone().or(broken);
    }
}

/// Keeps probing the peers of the applied view, and publishes the path that fails.
async fn probe_paths(
    mut applied: watch::Receiver<Option<(Arc<NodeNetwork>, usize)>>,
    error: watch::Sender<Option<String>>,
) {
    let mut paths = probe::Paths::default();
    loop {
        tokio::time::sleep(probe::INTERVAL).await;
        let Some((network, mtu)) = applied.wait_for(Option::is_some).await.map_or(None, |view| view.clone()) else {
            return;
        };
        let round = spawn_blocking(move || {
            if let Err(error) = paths.probe(&network, mtu) {
                tracing::warn!(throttled = true, %error, "cannot probe the paths to other nodes");
            }
            paths
        });
        let Ok(probed) = round.await else { return };
        paths = probed;
        let problem = paths.problem(mtu);
        error.send_if_modified(|before| std::mem::replace(before, problem.clone()) != problem);
    }
}

/// Keeps resolving the nodes that are known by a host name. A name that fails keeps its last address.
async fn resolve_hosts(
    mut views: watch::Receiver<Option<Arc<NodeNetwork>>>,
    addresses: watch::Sender<BTreeMap<String, IpAddr>>,
) {
    /// The system's resolver takes a thread for each.
    const MAX_CONCURRENT_LOOKUPS: usize = 8;
    loop {
        let names = host_names(views.borrow_and_update().as_deref());
        let lookups = stream::iter(names.clone()).map(|name| {
            let last = addresses.borrow().get(&name).copied();
            async move {
                let found = tokio::net::lookup_host((name.as_str(), 0)).await.into_iter().flatten();
                let address = found.map(|address| address.ip()).min().or(last)?;
                Some((name, address))
            }
        });
        let found: Vec<_> = lookups.buffer_unordered(MAX_CONCURRENT_LOOKUPS).collect().await;
        addresses.send_replace(found.into_iter().flatten().collect());
        wait_at_most(REFRESH_INTERVAL, views.wait_for(|view| host_names(view.as_deref()) != names)).await;
    }
}

fn host_names(network: Option<&NodeNetwork>) -> BTreeSet<String> {
    let Some(network) = network else { return BTreeSet::new() };
    let nodes = network.peers.values().map(|peer| &peer.node).chain([&network.node]);
    let hosts = nodes.map(|node| &node.host).chain(network.private_ports.values().flatten());
    hosts.filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect()
}
