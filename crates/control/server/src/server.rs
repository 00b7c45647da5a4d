use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{JoinRequest, JoinResponse, ServerMove};
use icefield_client::{CertRenewer, Client, ClientError, Http, HttpOptions};
use icefield_cluster::RateLimits;
use icefield_cluster::reconcile::Config;
use icefield_pki::ExpectedPeer;
use icefield_raft::{
    DirectoryDisk, DirectoryError, Disk, Group, GroupConfig, GroupError, InitialMembers, Member, Start, Timings,
};
use icefield_worker::TemplateWorker;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{Instrument, info_span};

use crate::catalog_updater::CatalogUpdater;
use crate::clock::Clock;
use crate::cluster_log::ClusterLog;
use crate::compute_limit::ComputeLimit;
use crate::context::{Context, ExternalClients};
use crate::extras::Extras;
use crate::http::{self, Admission, App, HttpTransport, ParseMemory};
use crate::leader_state::LeaderState;
use crate::members::{self, PeerReports, Search, announce_address};
use crate::monitoring::{self, Monitoring};
use crate::packages::PackageReplicator;
use crate::relay::Relay;
use crate::runtimes::Runtimes;
use crate::secrets::{self, SecretStore};
use crate::security::{
    AuditFeed, AuditSink, Bootstrap, PendingIdentity, PreparedIdentity, Security, SecurityError, commit_identity,
    pin_key, prepare, sync_trust, write_audit,
};
use crate::start_mode::StartMode;

/// The configuration of a server.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// The server's name in the group.
    pub name: String,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The server's transport security.
    pub security: Security,
    /// The way to form or join a cluster if the data directory is empty.
    pub start_mode: StartMode,
    /// The server's directory. No other server may use it.
    pub data: PathBuf,
    /// The destinations of the audit log, besides the file in the server's directory.
    pub audit_to: Vec<AuditSink>,
    /// The group's timeouts and intervals.
    pub timings: Timings,
    /// The reconciler's settings.
    pub cluster: Config,
    /// The worker that renders the templates of submitted specs, to check them.
    pub templates: TemplateWorker,
    /// Optional components that the binary supplies.
    pub extras: Extras,
}

/// The reason why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The server would be reachable from other machines without TLS.
    #[error("cannot listen on {0}: a server without TLS is restricted to loopback; listen on 127.0.0.1")]
    NotLoopback(SocketAddr),
    /// The server has no address that others can use.
    #[error("other servers cannot reach this server at {0}; set its address with --advertise https://HOST:PORT")]
    NoAddress(SocketAddr),
    /// The server has no identity.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The server cannot listen on its address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Two servers of the group have the same name.
    #[error("two servers are named {0:?}; server names must be unique")]
    SameName(String),
    /// The server was removed from its cluster before.
    #[error(
        "server {0} was removed from the cluster; to join again, it needs an empty data directory and a new token (`icefield install --as-server --rejoin`)"
    )]
    Removed(String),
    /// The package store cannot be opened.
    #[error("cannot open the package store: {0}")]
    Packages(#[source] icefield_cache::DirectoryError),
    /// The server cannot take part in the group.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The group has rejected the server.
    #[error("the cluster at {} did not accept this server", servers.join(", "))]
    Join {
        /// The URLs of the servers that were asked.
        servers: Vec<String>,
        /// The cause.
        #[source]
        source: Box<ClientError>,
    },
}

/// The reason why a running server exited.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// Raft failed on this server, most often because of its disk.
    #[error("server {name} failed: {reason}; fix the cause and restart it")]
    Failed {
        /// The server's name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// The server was removed from the cluster.
    #[error("server {0} was removed from the cluster and is exiting; its data directory cannot be reused")]
    Removed(String),
}

/// A running server. It holds a copy of the replicated state, serves the API, and reconciles while it is the leader.
pub struct Server {
    address: SocketAddr,
    group: Arc<Group>,
    disk: Arc<dyn Disk>,
    shutting_down: watch::Sender<bool>,
    tasks: JoinSet<()>,
    /// The task that serves requests.
    listener: tokio::task::Id,
    admin_token: Option<PathBuf>,
    _runtimes: Runtimes,
}

impl Server {
    /// The grace period for in-flight requests at shutdown.
    const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

    /// Starts a server.
    pub async fn start(config: ServerConfig) -> Result<Self, StartError> {
        check(&config.security, config.listen)?;
        let listen = |source| StartError::Listen { address: config.listen, source };
        let listener = icefield_listen::bind_reserved(config.listen).map_err(listen)?;
        Self::start_on(listener, config).await
    }

    /// Starts a server with an existing listener; [`ServerConfig::listen`] is ignored.
    #[expect(clippy::too_many_lines, reason = "it only wires up the server's components, in dependency order")]
    pub async fn start_on(listener: TcpListener, config: ServerConfig) -> Result<Self, StartError> {
        let address = listener.local_addr().map_err(|source| StartError::Listen { address: config.listen, source })?;
        check(&config.security, address)?;
        // This comes before everything that writes to the directory.
        icefield_raft::check_format(&config.data).map_err(GroupError::from)?;
        let api = own_url(&config, address)?;
        let clock = Clock::start();
        let started = clock.now();
        // Separate connections keep a large message to a server from blocking heartbeats to it.
        let options =
            HttpOptions { connect: Duration::from_secs(1), separate_connections: true, ..HttpOptions::default() };
        let (prepared, local, http) = match &config.security {
            Security::Plain(token) => (None, Some(token.clone()), Http::local(options, token)),
            Security::Tls { token, .. } => {
                let ServerConfig { name, data, start_mode, .. } = &config;
                let prepared = prepare(data, name, start_mode, token.as_deref(), clock.now()).await?;
                let http = prepared.keyring.http(options, ExpectedPeer::Server);
                (Some(prepared), None, http)
            }
        };
        let keyring = prepared.as_ref().map(|prepared| prepared.keyring.clone());
        let ServerConfig { name, data, timings, cluster, start_mode, audit_to, templates, extras, .. } = config;
        let disk =
            DirectoryDisk::open(data.clone()).map_err(|source| DirectoryError::Io { path: data.clone(), source });
        let disk: Arc<dyn Disk> = Arc::new(disk.map_err(GroupError::from)?);
        if icefield_raft::was_removed(&*disk) {
            return Err(StartError::Removed(name));
        }
        let vault = SecretStore::of(&data, &name).map_err(|source| SecurityError::Io { path: data.clone(), source })?;
        let vault = Arc::new(vault);
        let named = match &start_mode {
            StartMode::Join { servers, .. } => servers.clone(),
            StartMode::Form(_) | StartMode::Resume => Vec::new(),
        };
        let start = start(start_mode, &name, &api, &*disk, &http).await?;
        // A connection runs on the threads that have opened it, so Raft and the relay each have their own.
        let own_http =
            || keyring.as_ref().map_or_else(|| http.clone(), |keyring| keyring.http(options, ExpectedPeer::Server));
        let transport = Arc::new(HttpTransport::new(own_http()));
        let group = GroupConfig { name, start, disk: Arc::clone(&disk), transport, timings };
        let group = Arc::new(Group::start(group).await?);
        let packages =
            PackageReplicator::open(&data, Arc::clone(&group), http.clone()).map_err(StartError::Packages)?;
        let packages = Arc::new(packages);
        let leader_state = Arc::new(LeaderState::new(Arc::clone(&group), cluster, clock));
        let (shutting_down, shutdown_signal) = watch::channel(false);
        let mut tasks = JoinSet::new();
        let catalog_updater =
            Arc::new(CatalogUpdater::new(Arc::clone(&group), Arc::clone(&leader_state), cluster, clock));
        let catalogs = Arc::clone(&catalog_updater);
        let leads = Arc::clone(&leader_state);
        let (members_sender, membership) = watch::channel(None);
        let peer_reports = Arc::new(PeerReports::default());
        let context = Arc::new(Context {
            data: data.clone(),
            outside: ExternalClients::new(&extras.authorities),
            group: Arc::clone(&group),
            leader_state: leads,
            clock,
            timings,
            api,
            keyring: keyring.clone(),
            local,
            membership,
            peer_reports: Arc::clone(&peer_reports),
            vault: Arc::clone(&vault),
            packages: Arc::clone(&packages),
            http: http.clone(),
            observation_lock: Default::default(),
            snapshot_lock: Default::default(),
            overview: Default::default(),
            extras,
            shutdown_signal,
        });
        let monitoring = Arc::new(Monitoring::new(Arc::clone(&context)));
        let compute_limit = Arc::new(ComputeLimit::new());
        let app = App {
            context: Arc::clone(&context),
            relay: Arc::new(Relay::new(catalogs, Arc::clone(&monitoring), Arc::clone(&compute_limit))),
            monitoring: Arc::clone(&monitoring),
            compute_limit,
            terminals: Default::default(),
            unreachable_limits: RateLimits::new(http::UNREACHABLE_REPORTS).into(),
            forward_permits: Semaphore::new(64),
            throttle: Default::default(),
            denial_limits: crate::http::DenialLimits::new(),
            renewal_limits: RateLimits::new(App::CERT_RENEWAL_RATE_LIMIT).into(),
            open_streams: Default::default(),
            joining_names: Default::default(),
            credential_reads: Default::default(),
            backup_targets: Default::default(),
            request_clock: Default::default(),
            apply_lock: Default::default(),
            status_lock: Default::default(),
            distribution_orders: Default::default(),
            admission: Admission::new(),
            parse_memory: ParseMemory::new(),
            report_limit: ComputeLimit::new(),
            live: Default::default(),
            logins: Default::default(),
            discovery: Default::default(),
            evaluation_lock: Default::default(),
            templates,
            last_leader_contact: Default::default(),
        };
        let app = Arc::new(app);
        let runtimes = if keyring.is_some() { Runtimes::start() } else { Ok(Runtimes::shared()) };
        let runtimes = runtimes.map_err(|source| StartError::Listen { address, source })?;
        app.relay.start(own_http(), &mut tasks, &runtimes);
        let served = (http::router(Arc::clone(&app)), runtimes.separate());
        let listener =
            tasks.spawn(http::serve(listener, keyring, app.local.clone(), served, shutting_down.subscribe())).id();
        tasks.spawn_on(ClusterLog::new(Arc::clone(&group), timings, started).run(), &runtimes.control);
        tasks.spawn_on(async move { leader_state.run().await }, &runtimes.control);
        tasks.spawn_on(async move { catalog_updater.run().await }, &runtimes.control);
        tasks.spawn_on(async move { packages.run().await }, &runtimes.control);
        tasks.spawn_on(monitoring::run(monitoring), &runtimes.control);
        if let Some(chrony) = app.extras.chrony {
            tasks.spawn_on(clock.report_error(chrony, Arc::clone(&group)), &runtimes.control);
        }
        tasks.spawn_on(crate::acme::run(Arc::clone(&context)), &runtimes.control);
        tasks.spawn(crate::backups::run(Arc::clone(&context), data.clone()));
        tasks.spawn_on(
            crate::backups::retention::run(context, Arc::clone(&app.backup_targets), data.clone()),
            &runtimes.bulk,
        );
        tasks.spawn(announce_address(Arc::clone(&group), app.api.clone(), {
            let http = http.clone();
            let server = group.name().to_owned();
            let to = ServerMove { api: app.api.clone() };
            move |others| {
                let client = Client::over(http.clone(), others);
                let server = server.clone();
                let to = to.clone();
                async move { client.move_server(&server, &to).await.map(drop) }
            }
        }));
        tasks.spawn(secrets::maintain(Arc::clone(&group), Arc::clone(&vault), http.clone(), clock));
        let (written, entries) = watch::channel(0);
        let audit = data.join("audit.jsonl");
        for sink in audit_to {
            tasks.spawn(AuditFeed::new(audit.clone(), sink).run(entries.clone()));
        }
        tasks.spawn(write_audit(Arc::clone(&group), audit, written));
        let mut admin_token = None;
        if let Some(PreparedIdentity { keyring, directory, unwritten }) = prepared {
            let (mark_sender, mark) = watch::channel(None);
            tasks.spawn(sync_trust(Arc::clone(&group), keyring.clone(), mark_sender));
            tasks.spawn(members::maintain(Arc::clone(&group), members_sender));
            tasks.spawn(Search { group: Arc::clone(&group), others: keyring.clone(), named, peer_reports }.run());
            let client = Client::over(http, [app.api.clone()]);
            if let Some(credential) = keyring.content().credential {
                tasks.spawn(pin_key(Arc::clone(&group), credential.identity().clone(), client.clone()));
            }
            tasks.spawn(
                CertRenewer { keyring, directory, client, trust_revisions: mark }
                    .run()
                    .instrument(info_span!("certificate_renewal")),
            );
            if let Some(unwritten) = unwritten {
                admin_token = matches!(unwritten, PendingIdentity::Bootstrap(_)).then(|| Bootstrap::admin_token(&data));
                tasks.spawn(commit_identity(Arc::clone(&group), vault, clock, data, unwritten));
            }
        }
        Ok(Self { address, group, disk, shutting_down, tasks, listener, admin_token, _runtimes: runtimes })
    }

    /// Returns the path of the file with the first admin's token, if this start has created the cluster.
    pub fn admin_token(&self) -> Option<&Path> {
        self.admin_token.as_deref()
    }

    /// Returns the address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the server's name.
    pub fn name(&self) -> &str {
        self.group.name()
    }

    /// Runs until `shutdown` completes, and then shuts the server down gracefully.
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), ServerError> {
        let result = tokio::select! {
            () = shutdown => Ok(()),
            () = self.group.removed() => {
                if let Err(error) = icefield_raft::mark_removed(&*self.disk) {
                    tracing::warn!(%error, "cannot record the removal of this server; do not restart it");
                }
                Err(ServerError::Removed(self.name().to_owned()))
            }
            reason = self.group.failed() => Err(ServerError::Failed { name: self.name().to_owned(), reason }),
        };
        self.end().await;
        result
    }

    /// Shuts the server down gracefully. When this returns, its port and its directory are free.
    pub async fn end(mut self) {
        self.shutting_down.send_replace(true);
        // Some startup tasks have finished long ago, so the first result need not be the listener's.
        let drained = async {
            while let Some(result) = self.tasks.join_next_with_id().await {
                if result.map_or_else(|error| error.id(), |(id, ())| id) == self.listener {
                    break;
                }
            }
        };
        let served = tokio::time::timeout(Self::SHUTDOWN_GRACE, drained).await;
        if served.is_err() {
            tracing::debug!("shutting down with requests still in flight");
        }
        self.tasks.shutdown().await;
        self.group.shutdown().await;
    }
}

/// Rejects plain HTTP on an address that other machines can reach.
fn check(security: &Security, address: SocketAddr) -> Result<(), StartError> {
    match (security, address) {
        (Security::Plain(_), SocketAddr::V4(address)) if address.ip().is_loopback() => Ok(()),
        (Security::Plain(_), _) => Err(StartError::NotLoopback(address)),
        (Security::Tls { .. }, _) => Ok(()),
    }
}

/// Returns this server's advertised URL: from its own or the initial members' configuration, or else its listening address.
fn own_url(config: &ServerConfig, address: SocketAddr) -> Result<String, StartError> {
    let named = match &config.start_mode {
        StartMode::Form(peers) => peers.iter().find(|(name, _)| *name == config.name),
        StartMode::Join { .. } | StartMode::Resume => None,
    };
    match (&config.security, named) {
        (Security::Tls { advertise: Some(advertise), .. }, _) => Ok(url(advertise, "https")),
        (Security::Tls { .. }, _) if address.ip().is_unspecified() => Err(StartError::NoAddress(address)),
        (Security::Tls { .. }, _) => Ok(format!("https://{address}")),
        (Security::Plain(_), Some((_, api))) => Ok(url(api, "http")),
        (Security::Plain(_), None) => Ok(format!("http://{address}")),
    }
}

fn url(api: &str, scheme: &str) -> String {
    let api = api.trim_end_matches('/');
    if api.contains("://") { api.to_owned() } else { format!("{scheme}://{api}") }
}

/// Determines how the server enters its Raft group, sending a join request if needed.
async fn start(
    start_mode: StartMode,
    name: &str,
    api: &str,
    disk: &dyn Disk,
    http: &Http,
) -> Result<Start, StartError> {
    match start_mode {
        StartMode::Form(peers) => initial_members(peers, name, api).map(Start::Form),
        StartMode::Resume => Ok(Start::Resume),
        StartMode::Join { .. } if icefield_raft::is_used(disk) => Ok(Start::Resume),
        StartMode::Join { servers, replaces } => {
            let request = JoinRequest { name: name.to_owned(), api: api.to_owned(), replaces };
            let JoinResponse { number, group, .. } = join(http, servers.clone(), &request).await?;
            Ok(Start::Join { number, group, urls: servers })
        }
    }
}

/// Requests to join the group. Retries while the group is electing a leader or adding another server.
async fn join(http: &Http, servers: Vec<String>, request: &JoinRequest) -> Result<JoinResponse, StartError> {
    const RETRY_DELAY: Duration = Duration::from_millis(200);
    const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
    let client = Client::over(http.clone(), servers.clone());
    let until = Instant::now() + WAIT_TIMEOUT;
    loop {
        match client.join(request).await {
            Err(error) if error.is_transient() && Instant::now() < until => tokio::time::sleep(RETRY_DELAY).await,
            answer => return answer.map_err(|error| StartError::Join { servers, source: Box::new(error) }),
        }
    }
}

/// Returns the servers that form the group.
fn initial_members(peers: Vec<(String, String)>, name: &str, api: &str) -> Result<InitialMembers, StartError> {
    if peers.is_empty() {
        return Ok(InitialMembers::new(vec![Member::new(name, api)]));
    }
    let mut names = BTreeSet::new();
    if let Some((name, _)) = peers.iter().find(|(name, _)| !names.insert(name)) {
        return Err(StartError::SameName(name.clone()));
    }
    Ok(InitialMembers::new(peers.iter().map(|(name, api)| Member::new(name, url(api, "http"))).collect()))
}
