//! The tasks that communicate with the servers and with other nodes, and the values that the loop passes to them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use futures_util::FutureExt as _;
use icefield_api::{AgentUrl, Heartbeat, HeartbeatReply, Line, TrustRevisions};
use icefield_client::{CertRenewer, IdentityDirectory, Keyring};
use icefield_dns::Forward;
use icefield_plan::GenerationNumber;
use icefield_runtime::process::boot_id;
use icefield_runtime::time::{Alarm, Uptime, wait_at_most};
use icefield_spec::{Revision, ServiceName};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::AgentEvent;
use super::AgentLoop;
use crate::api::{self, serve};
use crate::backups::{BackupContext, BackupTasks};
use crate::closures::ClosureFetcher;
use crate::demand::{DemandSource, watch_demand};
use crate::discovery::Discovery;
use crate::driver_checks::check_drivers;
use crate::exchange::Exchange;
use crate::host::{FirewallReconciler, maintain_nameserver_entry};
use crate::mesh::MeshCertManager;
use crate::metrics::{send_samples, serve_metrics};
use crate::network::{NatDetector, NetworkReconciler, NetworkWatcher};
use crate::replica::Launcher;
use crate::secrets::SecretFetcher;
use crate::servers::{GenerationWatcher, Heartbeats, NodeWatcher, Report, Servers, refresh_server_list};
use crate::{nftables, session, usage, volumes};

/// The sockets on which an agent listens.
pub(crate) struct Listeners {
    /// The agent API listener.
    pub(crate) listener: TcpListener,
    pub(crate) api: SocketAddr,
    /// The listener of the peer-to-peer binary cache.
    pub(crate) cache: Option<TcpListener>,
    /// The socket of the unauthenticated metrics endpoint.
    pub(crate) metrics: Option<TcpListener>,
}

/// The agent's connections to the servers and to other nodes.
pub(super) struct ServerLink {
    tasks: JoinSet<()>,
    report: watch::Sender<Report>,
    /// The agent's current generation number.
    generation: watch::Sender<GenerationNumber>,
    /// The number of the newest generation, as reported by a server.
    newest: watch::Sender<GenerationNumber>,
    /// The revisions of the cluster's trusted and revoked certificates, as reported by a server.
    trust: watch::Sender<Option<TrustRevisions>>,
    /// The revision of the list of servers, as reported by a server.
    server_list: watch::Sender<Option<Revision>>,
    /// The services whose endpoints the replicas use.
    used: watch::Sender<BTreeSet<ServiceName>>,
    demand_sources: watch::Sender<Vec<DemandSource>>,
    /// Sends the last heartbeat.
    final_heartbeat: Heartbeats,
}

impl ServerLink {
    /// Spawns a background task in the agent's tracing span.
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task.in_current_span());
    }

    /// Publishes the state of the node to the servers.
    pub(super) fn publish(&self, report: Report) {
        set(&self.report, report);
    }

    /// Sets the services whose endpoints the replicas and the cluster network need.
    pub(super) fn watch_services(&self, services: BTreeSet<ServiceName>) {
        set(&self.used, services);
    }

    /// Sets the gateways whose requests wake services.
    pub(super) fn watch_gateways(&self, sources: Vec<DemandSource>) {
        set(&self.demand_sources, sources);
    }

    /// Publishes the agent's current generation number.
    pub(super) fn set_generation(&self, number: GenerationNumber) {
        set(&self.generation, number);
    }

    /// Dispatches the updates in a heartbeat response to the other tasks.
    pub(super) fn dispatch_reply(&self, reply: &HeartbeatReply) {
        set(&self.newest, reply.generation);
        set(&self.trust, reply.trust);
        set(&self.server_list, reply.servers);
    }

    /// Aborts all tasks.
    pub(super) async fn disconnect(&mut self) {
        self.tasks.shutdown().await;
    }

    /// Tells a server that the agent is shutting down together with its replicas.
    pub(super) async fn send_leaving(&self) {
        let report = self.report.borrow().clone();
        self.final_heartbeat.send_leaving(&report).await;
    }

    /// Tells a server that the agent is restarting. Returns the fencing deadline of singletons.
    pub(super) async fn send_restarting(&self) -> Option<Uptime> {
        let report = self.report.borrow().clone();
        self.final_heartbeat.send_restarting(&report).await
    }

    /// Spawns the tasks that renew the agent's certificate and refresh the server list.
    fn watch_trust(
        &mut self,
        keyring: Keyring,
        directory: IdentityDirectory,
        configured: Vec<String>,
        servers: &Servers,
    ) {
        let task = CertRenewer {
            keyring: keyring.clone(),
            directory,
            client: servers.client(),
            trust_revisions: self.trust.subscribe(),
        };
        let list = self.server_list.subscribe();
        self.spawn(refresh_server_list(keyring, configured, servers.clone(), list));
        let servers = servers.clone();
        self.spawn(task.run_after(async move {
            // A certificate must be renewed in time even if heartbeats do not get through.
            wait_at_most(std::time::Duration::from_secs(60), servers.connected()).await;
            tokio::time::sleep(icefield_client::HeartbeatBackoff::certificate_delay(servers.interval())).await;
        }));
    }
}

/// Sets the value of a channel, waking receivers only if it has changed.
pub(super) fn set<T: PartialEq>(sender: &watch::Sender<T>, new: T) {
    sender.send_if_modified(|old| {
        let is_changed = *old != new;
        *old = new;
        is_changed
    });
}

impl AgentLoop {
    /// Starts all tasks that communicate with the servers and with other nodes. `alarm` is the timer for heartbeats.
    pub(super) fn connect(&mut self, listeners: Listeners, alarm: Alarm) -> ServerLink {
        let Listeners { listener, api, cache, metrics } = listeners;
        let security = self.config.security.clone();
        let configured = self.config.servers.clone();
        let urls = security.keyring().map_or_else(|| configured.clone(), |keyring| keyring.content().urls(&configured));
        let servers = Servers::new(&urls, &security, &self.config.node);
        let exchange = self.exchange(&servers);
        let cache_address = cache.as_ref().and_then(|listener| listener.local_addr().ok());
        let contact = watch::Sender::new(Uptime::START);
        let heartbeats = self.heartbeats(&servers, &contact, api, cache_address);
        let mut link = ServerLink {
            tasks: JoinSet::new(),
            report: watch::Sender::default(),
            generation: watch::Sender::new(self.generation.number()),
            newest: watch::Sender::new(GenerationNumber::NONE),
            trust: watch::Sender::new(None),
            server_list: watch::Sender::new(None),
            used: watch::Sender::default(),
            demand_sources: watch::Sender::default(),
            final_heartbeat: self.heartbeats(&servers, &contact, api, cache_address),
        };
        self.system.start(self.activation_input(), Some(Arc::clone(&exchange)), contact.subscribe(), &mut link.tasks);
        self.publish_state(&link);
        let dirs = self.launcher.dirs.clone();
        if let Some(keyring) = security.keyring().cloned() {
            link.watch_trust(keyring, IdentityDirectory::new(dirs.root()), configured, &servers);
        }
        let node = self.config.node.clone();
        let address = self.config.address.clone();
        link.spawn(
            NodeWatcher { servers: servers.clone(), node, address, watched: heartbeats.watched.subscribe() }.run(),
        );
        link.spawn(heartbeats.run(alarm, link.report.subscribe(), self.tasks.outbox(AgentEvent::HeartbeatAcked)));
        link.spawn(watch_demand(link.demand_sources.subscribe(), self.tasks.outbox(AgentEvent::DemandChanged)));
        link.spawn(servers.clone().track_leader());
        link.spawn(self.generation_watcher(&servers, &link).run(self.tasks.outbox(AgentEvent::GenerationOffered)));
        link.spawn(self.secret_fetcher(&servers).run(self.tasks.outbox(AgentEvent::SecretsReceived)));
        if let Some(cache) = cache {
            let has_nix = self.launcher.drivers.names().iter().any(|kind| kind == "nix");
            let nix = has_nix.then(|| self.config.nix.clone());
            link.spawn(Arc::clone(&exchange).serve(cache, nix));
        }
        link.spawn(self.mesh_cert_manager(&servers).run(self.tasks.outbox(AgentEvent::MeshChanged)));
        self.manage_host(&servers, &mut link);
        if self.config.checks_drivers {
            let Launcher { drivers, groups, .. } = &self.launcher;
            link.spawn(check_drivers(
                Arc::clone(drivers),
                groups.clone(),
                self.system.switches(),
                self.tasks.outbox(AgentEvent::DriversChecked),
            ));
        }
        self.start_backups(&servers);
        link.spawn(self.closure_fetcher(exchange).run(self.tasks.outbox(AgentEvent::ClosureFetched)));
        link.spawn(send_samples(Arc::clone(&self.collector), servers.clone()));
        if let Some(listener) = metrics {
            link.spawn(serve_metrics(listener, Arc::clone(&self.collector)));
        }
        if let Some(discovery) = self.discovery.take() {
            self.connect_network(&servers, &mut link, discovery, api);
        }
        let writers = self.volume_scans.writers.subscribe();
        link.spawn(
            crate::disk_guard::guard_disks(dirs.clone(), writers, self.tasks.outbox(AgentEvent::DisksMeasured))
                .map(drop),
        );
        let sessions =
            session::router(dirs.clone(), self.config.shim_command.clone(), self.holds.clone(), self.teams.clone());
        let usage = usage::router(dirs.clone(), self.config.node.clone());
        let peers = volumes::routes::peer_routes(self.holds.clone()).merge(self.node_target.peer_routes());
        let peers = peers.merge(self.standby_sources.peer_routes());
        let router = api::router(dirs, self.config.system.clone()).merge(sessions).merge(usage);
        let router = router.merge(volumes::routes::server_routes(self.holds.clone()));
        let router = router.merge(self.node_target.server_routes());
        let router = router.merge(crate::metrics::router(Arc::clone(&self.collector)));
        link.spawn(serve(listener, security, self.config.servers.clone(), self.config.node.clone(), (router, peers)));
        link
    }

    /// Spawns the tasks of service discovery and of the cluster network.
    fn connect_network(&self, servers: &Servers, link: &mut ServerLink, discovery: Discovery, api: SocketAddr) {
        let dirs = &self.launcher.dirs;
        let node = &self.config.node;
        let dns = self.config.dns.as_ref();
        let watcher = NetworkWatcher {
            servers: servers.clone(),
            node: node.clone(),
            file: dirs.network().join("view.json"),
            retry: self.config.timings.retry,
        };
        let reconciler = NetworkReconciler {
            dirs: dirs.clone(),
            datapath: Arc::clone(&self.network.datapath),
            local: self.network.local.subscribe(),
            ready: discovery.ready_endpoints(),
            agent_port: api.port(),
            zone: discovery.zone(),
            dns: dns.map(|dns| dns.listen),
            forward: dns.map_or_else(|| Forward::ResolvConf("/etc/resolv.conf".into()), |dns| dns.forward.clone()),
        };
        link.spawn(reconciler.run(watcher, self.tasks.outbox(AgentEvent::NetworkChanged)));

        let serves_dns = dns.is_some();
        let mut local = self.network.local.subscribe();
        let mut demand_sources = link.demand_sources.subscribe();
        let discover = discovery.run(servers.clone(), self.mesh.published.subscribe(), link.used.subscribe());
        link.spawn(async move {
            if !serves_dns {
                tokio::select! {
                    () = local.wait_for(Option::is_some).map(drop) => {}
                    // Held requests cannot wait for the next heartbeat to bring the endpoints.
                    () = demand_sources.wait_for(|sources| !sources.is_empty()).map(drop) => {}
                }
            }
            discover.await;
        });

        if self.config.security.keyring().is_some() && !self.network.link.user_mode {
            let detector = NatDetector {
                servers: servers.clone(),
                node: node.clone(),
                dirs: dirs.clone(),
                behind_nat: self.network.link.behind_nat,
            };
            link.spawn(detector.run(self.tasks.outbox(AgentEvent::NatChanged)));
        }
    }

    /// Spawns the tasks that manage the host's configuration.
    fn manage_host(&self, servers: &Servers, link: &mut ServerLink) {
        if let (Some(path), Some(dns)) = (&self.config.host.resolv_conf, self.launcher.drivers.host.dns) {
            let tool_path = self.launcher.drivers.host.tool_path.clone();
            link.spawn(maintain_nameserver_entry(
                path.clone(),
                dns,
                tool_path,
                self.tasks.outbox(AgentEvent::ResolvConfChanged),
            ));
        }
        if self.has_ruleset() {
            link.spawn(nftables::keep_restoring(Arc::clone(&self.launcher.drivers), self.config.host.blocks_metadata));
        }
        if let Some(firewall) = &self.firewall {
            let task = FirewallReconciler {
                servers: servers.clone(),
                node: self.config.node.clone(),
                drivers: Arc::clone(&self.launcher.drivers),
                peers_file: self.launcher.dirs.peers(),
                ports: firewall.ports.subscribe(),
            };
            link.spawn(task.run(self.tasks.outbox(AgentEvent::FirewallChanged)));
        }
    }

    fn heartbeats(
        &self,
        servers: &Servers,
        contact: &watch::Sender<Uptime>,
        api: SocketAddr,
        cache: Option<SocketAddr>,
    ) -> Heartbeats {
        let address = &self.config.address;
        let url = |at: SocketAddr| {
            // An agent that listens on all addresses of the machine is reached by the address of its node.
            let host = if at.ip().is_unspecified() { address.clone() } else { at.ip().into() };
            AgentUrl::new(self.config.security.keyring().is_some(), host, at.port())
        };
        let drivers = [self.launcher.drivers.names(), self.launcher.accounts.drivers()].concat();
        let drivers = drivers.iter().filter_map(|driver| driver.parse().ok()).take(Heartbeat::MAX_DRIVERS).collect();
        Heartbeats {
            servers: servers.clone(),
            node: self.config.node.clone(),
            address: address.clone(),
            api: Some(url(api)),
            cache: cache.map(url),
            capacity: self.config.capacity,
            drivers,
            timings: self.config.timings.clone(),
            data: self.launcher.dirs.root().to_owned(),
            monotonic_epoch: self.monotonic_epoch,
            started: self.started,
            boot: boot_id().ok().map(Line::from),
            directory: self.launcher.dirs.root().metadata().ok().map(|directory| [directory.dev(), directory.ino()]),
            clock: self.clock.as_ref().map_or_else(|| watch::channel(None).1, |clock| clock.reports()),
            contact: contact.clone(),
            watched: watch::Sender::new(None),
        }
    }

    /// Returns the peer-to-peer distributor of Nix closures and packages.
    fn exchange(&self, servers: &Servers) -> Arc<Exchange> {
        let node = self.config.node.clone();
        let sources = self.config.sources.clone();
        let security = self.config.security.clone();
        let config = self.config.exchange.as_ref();
        Exchange::new(node, servers.clone(), sources, security, config, &self.launcher.dirs)
    }

    fn generation_watcher(&self, servers: &Servers, link: &ServerLink) -> GenerationWatcher {
        GenerationWatcher {
            servers: servers.clone(),
            node: self.config.node.clone(),
            timings: self.config.timings.clone(),
            own: link.generation.subscribe(),
            newest: link.newest.subscribe(),
        }
    }

    /// Begins to run backup tasks, including those of a saved generation.
    fn start_backups(&mut self, servers: &Servers) {
        self.backups = BackupTasks::new(BackupContext {
            node: self.config.node.clone(),
            servers: servers.clone(),
            security: self.config.security.clone(),
            store: self.holds.store().clone(),
            capturer: self.capturer.clone(),
            tool_path: self.launcher.drivers.host.tool_path.clone(),
            events: self.tasks.outbox(AgentEvent::BackupProgressed),
            wal_events: self.tasks.outbox(AgentEvent::ArchiverChanged),
        });
        if let Some(node_config) = self.generation.node_config() {
            self.backups.sync(&node_config.backups);
        }
    }

    fn secret_fetcher(&self, servers: &Servers) -> SecretFetcher {
        SecretFetcher {
            servers: servers.clone(),
            node: self.config.node.clone(),
            retry: self.config.timings.retry,
            missing: self.requirements.missing_secrets.subscribe(),
        }
    }

    fn mesh_cert_manager(&self, servers: &Servers) -> MeshCertManager {
        MeshCertManager {
            servers: servers.clone(),
            node: self.config.node.clone(),
            keyring: self.config.security.keyring().cloned(),
            drivers: Arc::clone(&self.launcher.drivers),
            secrets_on_disk: self.config.secrets_on_disk,
            input: self.mesh.input.subscribe(),
        }
    }

    fn closure_fetcher(&self, exchange: Arc<Exchange>) -> ClosureFetcher {
        ClosureFetcher {
            exchange,
            packages: self.launcher.dirs.packages(),
            nix: self.config.nix.clone(),
            sources: self.config.sources.clone(),
            directory: self.launcher.dirs.closures(),
            retry: self.config.timings.retry,
            missing: self.requirements.missing_closures.subscribe(),
        }
    }
}
