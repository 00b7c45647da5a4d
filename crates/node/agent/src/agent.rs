use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_cgroup::Cgroups;
use icefield_dns::DnsServer;
use icefield_runtime::accounts::Accounts;
use icefield_runtime::data::{DataDir, access};
use icefield_runtime::driver::{DriverHost, Drivers};
use icefield_runtime::time::Alarm;
use icefield_spec::Revision;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::activation::Activation;
use crate::agent_loop::{AgentLoop, Alarms, Listeners};
use crate::api::defer_accept;
use crate::discovery::Discovery;
use crate::generation::GenerationSelector;
use crate::metrics::MetricsCollector;
use crate::network::open_link;
use crate::replica::Launcher;
use crate::shutdown::Shutdown;
use crate::volumes::removal;
use crate::{AgentConfig, AgentError, DnsConfig, GuestConfig, NixConfig, ServiceUsers, format};

/// The number of attempts to lock the data directory, and the delay between them.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A running agent. Dropping it has the same effect as killing it: its replicas keep running.
#[derive(Debug)]
pub struct Agent {
    api: SocketAddr,
    shutdown: Option<oneshot::Sender<Shutdown>>,
    work: JoinHandle<()>,
    dns: Option<DnsServer>,
    /// The lock of the data directory, held as long as the agent runs.
    _lock: File,
}

impl Agent {
    /// Starts an agent. It adopts all running replicas before it returns.
    ///
    /// # Errors
    /// If the data directory cannot be used, has another format or is used by another agent, or the agent's API cannot listen.
    pub async fn start(mut config: AgentConfig) -> Result<Self, AgentError> {
        if config.shim_command.is_empty() {
            return Err(AgentError::NoShim);
        }
        format::check_format(&config.data)?;
        let data = prepare(&config.data).map_err(|source| directory(&config.data, source))?;
        let dirs = DataDir::new(&data);
        format::write_marker(&dirs)?;
        let lock = lock(&dirs).await?;
        removal::delete_removed(&dirs);
        icefield_runtime::data::trash::empty(&dirs);
        let generation = GenerationSelector::open(&dirs, config.node.clone(), config.timings.clone());
        if let Some(node_config) = generation.node_config().filter(|node_config| node_config.node != config.node) {
            return Err(AgentError::OtherNode { directory: data, owner: node_config.node.clone(), node: config.node });
        }
        if let (ServiceUsers::Own { .. }, Some(path)) = (&config.users, config.base_env.get_mut("PATH")) {
            *path = access::path_for_services(path);
        }
        let listener = bind(config.listen)?;
        let api = defer_accept(&listener).and_then(|()| listener.local_addr());
        let api = api.map_err(|source| AgentError::Listen { address: config.listen, source })?;
        let mut dns = None;
        let discovery = Discovery::open(&dirs, config.timings.clone());
        let link = open_link(&dirs, &config.address).map_err(|source| directory(&data, source))?;
        if let Some(DnsConfig { listen: address, forward }) = config.dns.take() {
            let server = DnsServer::start(address, discovery.zone(), &forward, seed())?;
            config.base_env.insert("ICEFIELD_DNS".into(), server.address().to_string());
            tracing::info!(address = %server.address(), "serving DNS");
            config.dns = Some(DnsConfig { listen: server.address(), forward });
            dns = Some(server);
        }
        let instance = format!("{}-{}", config.node, Revision::of(&data.to_string_lossy()).short());
        let host = DriverHost {
            exec_dir: config.exec_dir.clone(),
            separates_users: matches!(config.users, ServiceUsers::Own { .. }),
            shim: config.shim_command.clone(),
            dns: dns.as_ref().map(DnsServer::address),
            ..DriverHost::new(dirs.clone(), config.base_env.clone(), config.nix.clone(), &config.guests)
        };
        let mut drivers = Drivers::new(host);
        if let Some(node_config) = generation.node_config().filter(|_| config.checks_drivers) {
            drivers.keep(node_config.units.values().map(|planned| &*planned.unit));
        }
        let launcher = Launcher {
            dirs: dirs.clone(),
            drivers: Arc::new(drivers),
            groups: Cgroups::detect(&instance),
            accounts: Accounts::open(config.users.clone(), &dirs),
            log: config.log,
            secrets_on_disk: config.secrets_on_disk,
        };
        let activation = match config.system.clone() {
            Some(system) => Some(Activation::open(system, &data).map_err(|source| directory(&data, source))?),
            None => None,
        };
        let cache = config.exchange.as_ref().map(|exchange| bind(exchange.listen)).transpose()?;
        let metrics = config.metrics.map(bind).transpose()?;
        let collector =
            MetricsCollector::new(config.node.clone(), dirs, dns.as_ref().map(DnsServer::queries).unwrap_or_default());
        let clock = match config.clock.clone() {
            Some(clock) => Some(icefield_clock::ClockMonitor::start(clock).await),
            None => None,
        };
        let mut agent_loop =
            AgentLoop::new(config, launcher, generation, (discovery, link), activation, collector, clock);
        agent_loop.adopt().await.map_err(|source| directory(&data, source))?;
        let alarm = || Alarm::new().map_err(AgentError::Timer);
        let alarms = Alarms { work: alarm()?, heartbeats: alarm()? };
        let (shutdown, requested) = oneshot::channel();
        let work = tokio::spawn(agent_loop.run(Listeners { listener, api, cache, metrics }, alarms, requested));
        Ok(Self { api, shutdown: Some(shutdown), work, dns, _lock: lock })
    }

    /// Returns the names of the drivers that an agent would have on this machine. `path` is its `PATH`.
    pub fn detect_drivers(path: &str, nix: NixConfig, guests: &GuestConfig) -> Vec<String> {
        let environment = [("PATH".to_owned(), path.to_owned())].into();
        Drivers::new(DriverHost::new(DataDir::new("/"), environment, nix, guests)).names()
    }

    /// Returns the listen address of the agent API.
    pub const fn api(&self) -> SocketAddr {
        self.api
    }

    /// Returns the address of the DNS server, if enabled.
    pub fn dns(&self) -> Option<SocketAddr> {
        self.dns.as_ref().map(DnsServer::address)
    }

    /// Waits until the agent's main task exits unexpectedly because of a bug. The agent must then be restarted.
    pub async fn failed(&mut self) -> AgentError {
        if let Err(error) = (&mut self.work).await {
            tracing::error!(%error, "the agent's loop failed; this is a bug in Icefield");
        }
        AgentError::Failed
    }

    /// Shuts the agent down, and returns when it has exited.
    ///
    /// # Errors
    /// The main task had already failed.
    pub async fn shut_down(mut self, how: Shutdown) -> Result<(), AgentError> {
        if let Some(shutdown) = self.shutdown.take() {
            // If nobody receives this, the agent has exited already.
            let _ = shutdown.send(how);
        }
        (&mut self.work).await.map_err(|_| AgentError::Failed)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.work.abort();
    }
}

fn bind(address: SocketAddr) -> Result<TcpListener, AgentError> {
    icefield_listen::bind_reserved(address).map_err(|source| AgentError::Listen { address, source })
}

/// Returns a random offset for DNS round-robin, so that it differs between nodes and restarts.
fn seed() -> u64 {
    RandomState::new().build_hasher().finish()
}

fn directory(data: &Path, source: io::Error) -> AgentError {
    AgentError::Directory { directory: data.into(), source }
}

/// Creates the data directory and returns its path. Replicas get the path, so it must be absolute and UTF-8.
fn prepare(data: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(data)?;
    let data = fs::canonicalize(data)?;
    access::open_to_services(&data)?;
    match data.to_str() {
        Some(_) => Ok(data),
        None => Err(io::Error::new(io::ErrorKind::InvalidInput, "the data directory's path is not UTF-8")),
    }
}

async fn lock(dirs: &DataDir) -> Result<File, AgentError> {
    // Anybody who can read the file could lock it.
    let open = File::options().create(true).truncate(false).write(true).mode(0o600).open(dirs.lock());
    let file = open.map_err(|source| directory(dirs.root(), source))?;
    let mut tries = LOCK_ATTEMPTS;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            // If an agent was killed between fork and exec, its child holds the lock until the exec.
            Err(TryLockError::WouldBlock) if tries > 0 => tokio::time::sleep(LOCK_RETRY_DELAY).await,
            Err(TryLockError::WouldBlock) => return Err(AgentError::Running { directory: dirs.root().into() }),
            Err(TryLockError::Error(source)) => return Err(directory(dirs.root(), source)),
        }
        tries -= 1;
    }
}
