mod host;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use icefield_agent::{
    Agent, AgentConfig, AgentError, DnsConfig, ExchangeConfig, LogLimits, LogRetention, Security, ServiceUsers,
    Shutdown, Sources, SystemConfig, Timings,
};
use icefield_api::{Capacity, ErrorCode};
use icefield_client::{ClientError, IdentityDirectory, JoinError, Keyring, KeyringContent};
use icefield_command::CommandError;
use icefield_command::token_argument::join_token;
use icefield_pki::{Identity, JoinToken};
use icefield_provision::install::AGENT_PORT;
use icefield_spec::{BridgeName, Bytes, Capability, Host, Millis, Name, PortRange, Privilege, SystemGroup, SystemUser};
use rustix::process::geteuid;
use tokio::signal::unix::SignalKind;

use self::host::{base_environment, cpu, dns_address, dns_forwarding, host_config, memory, resolve};
use crate::args::ClusterArgs;
use crate::args::build::NixArgs;
use crate::args::clock::ClockArgs;
use crate::args::guest::GuestArgs;
use crate::connect;
use crate::daemon::{die_with_parent, log_to_stderr, shutdown_signal};
use crate::open_files::set_cloexec_on_inherited_fds;

/// Runs the node agent, which starts and supervises replicas
///
/// SIGTERM stops the agent and leaves its replicas running; the next agent with the same --data adopts them. SIGINT stops the replicas
/// first.
#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    /// The node's name, as the file declares it
    #[arg(long)]
    node: Name,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The join token (`icefield auth join-token create --node NAME`), or @FILE to read it from a file. After joining, the agent uses the
    /// certificate in its data directory, and FILE may be deleted. A different token makes it rejoin
    #[arg(long, env = "ICEFIELD_JOIN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    join: Option<String>,
    /// The listen address of the agent API, which only servers use [default: a free port on --address]
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// The directory for the agent's state, and for its replicas' logs and files
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The IP address or hostname that replicas listen on and advertise
    #[arg(long)]
    address: Host,
    /// Manage the host, as on installed machines, images and NixOS: listen on ports 7701 and 7702, serve DNS on 127.0.0.77:53 as the first
    /// resolver in /etc/resolv.conf, and, on a public address, firewall replica ports from everything but other nodes
    #[arg(long)]
    manage_host: bool,
    /// The retention time for logs of replicas that have left this node
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    log_retention: Millis,
    /// The size limit for those logs; the oldest are deleted first
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    log_max_size: Bytes,
    /// Override the range of dynamic ports that the file declares
    #[arg(long, value_name = "FIRST-LAST")]
    ports: Option<PortRange>,
    /// A shared working directory for `exec` services, instead of one per replica
    #[arg(long, value_name = "DIR")]
    exec_dir: Option<PathBuf>,
    /// Allow services to run as this host user, by name or UID; may be repeated. By default, each service gets its own user
    #[arg(long, env = "ICEFIELD_ALLOW_USER", value_name = "USER", value_delimiter = ',')]
    allow_user: Vec<SystemUser>,
    /// Allow services to join this host group, by name or GID; may be repeated. The groups of --allow-user users are also allowed
    #[arg(long, env = "ICEFIELD_ALLOW_GROUP", value_name = "GROUP", value_delimiter = ',')]
    allow_group: Vec<SystemGroup>,
    /// Allow services to request this Linux capability, such as NET_ADMIN; may be repeated
    #[arg(long, env = "ICEFIELD_ALLOW_CAPABILITY", value_name = "CAPABILITY", value_delimiter = ',')]
    allow_capability: Vec<Capability>,
    /// Allow microVMs to join this bridge of the host, where no network policy applies; may be repeated
    #[arg(long, env = "ICEFIELD_ALLOW_BRIDGE", value_name = "BRIDGE", value_delimiter = ',')]
    allow_bridge: Vec<BridgeName>,
    /// Allow services to reach the cloud metadata service, which --manage-host blocks. It exposes the machine's credentials and join token
    #[arg(long, env = "ICEFIELD_ALLOW_CLOUD_METADATA")]
    allow_cloud_metadata: bool,
    /// Switch this node to the NixOS system of its base with this profile (/nix/var/nix/profiles/system on a NixOS host).
    /// Without it, the agent does not change the node's system
    #[arg(long, env = "ICEFIELD_SYSTEM_PROFILE", value_name = "PROFILE", help_heading = "NixOS system of the node")]
    system_profile: Option<PathBuf>,
    /// The directory with the current-system and booted-system symlinks
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/run",
        requires = "system_profile",
        help_heading = "NixOS system of the node"
    )]
    system_run: PathBuf,
    /// The command that reboots this machine
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "systemctl reboot",
        requires = "system_profile",
        help_heading = "NixOS system of the node"
    )]
    reboot_command: String,
    /// The file with the id of this machine's current boot
    #[arg(long, hide = true, value_name = "FILE", default_value = "/proc/sys/kernel/random/boot_id")]
    boot_id: PathBuf,
    #[command(flatten, next_help_heading = "Nix")]
    nix: NixArgs,
    /// A binary cache to try before the substituters in Nix's configuration; may be repeated
    #[arg(long, value_name = "URL", help_heading = "Nix")]
    substituter: Vec<String>,
    /// Trust store paths that are signed with this key (NAME:BASE64), besides the keys in Nix's own configuration; may be repeated
    #[arg(long, value_name = "KEY", help_heading = "Nix")]
    trusted_key: Vec<String>,
    /// The address on which closures are served to other nodes [default: a free port on the --listen address]
    #[arg(long, value_name = "ADDRESS:PORT", conflicts_with = "no_peers", help_heading = "Nix")]
    cache_listen: Option<SocketAddr>,
    /// Disable peer-to-peer closure distribution, in both directions
    #[arg(long, help_heading = "Nix")]
    no_peers: bool,
    /// Serve service discovery DNS on this address: one of this node, or a loopback address such as 127.0.0.1:53
    #[arg(long, value_name = "ADDRESS:PORT", help_heading = "DNS")]
    dns: Option<SocketAddr>,
    /// Forward all other DNS queries to this resolver, instead of those in /etc/resolv.conf; may be repeated
    #[arg(long, value_name = "ADDRESS:PORT", help_heading = "DNS")]
    dns_forward: Vec<SocketAddr>,
    /// Serve /metrics on this address, without authentication or TLS. Servers also proxy these metrics to authenticated clients
    #[arg(long, value_name = "ADDRESS:PORT")]
    metrics: Option<SocketAddr>,
    #[command(flatten)]
    guests: GuestArgs,
    #[command(flatten)]
    clock: ClockArgs,
    /// Offer the sandbox drivers without trying them
    #[arg(long, hide = true, env = "ICEFIELD_NO_DRIVER_CHECKS")]
    no_driver_checks: bool,
    /// The token file of a local plain HTTP cluster
    #[arg(long, hide = true, value_name = "FILE")]
    plain: Option<PathBuf>,
    /// Exit when the parent process exits
    #[arg(long, hide = true, value_name = "PID")]
    die_with_parent: Option<i32>,
}

pub(crate) fn run(arguments: AgentArgs) -> Result<u8, CommandError> {
    if let Some(parent) = arguments.die_with_parent {
        die_with_parent(parent)?;
    }
    set_cloexec_on_inherited_fds();
    log_to_stderr();
    if arguments.cluster.server.is_empty() {
        return Err(CommandError::new("no server specified").hint("pass --server URL, once for each server"));
    }
    // Joining writes to the directory before the agent starts.
    icefield_agent::check_format(&arguments.data)
        .map_err(|error| CommandError::caused_by("cannot start the agent", &error))?;
    let runtime = connect::runtime()?;
    let security = runtime.block_on(security(&arguments))?;
    let [api_port, cache_port] = if arguments.manage_host { [AGENT_PORT, AGENT_PORT + 1] } else { [0, 0] };
    let listen = match (arguments.listen, &security) {
        (Some(listen), _) => listen,
        (None, Security::Plain(_)) => (Ipv4Addr::LOCALHOST, api_port).into(),
        (None, Security::Tls(_)) => (resolve(&arguments.address)?, api_port).into(),
    };
    // A cluster without TLS runs on this machine only.
    let is_local = matches!(security, Security::Plain(_));
    let sources = Sources {
        substituters: arguments.substituter.clone(),
        trusted_keys: arguments.trusted_key.clone(),
        ..Sources::default()
    };
    let system = system(&arguments, &sources);
    let cache_listen = arguments.cache_listen.unwrap_or_else(|| SocketAddr::new(listen.ip(), cache_port));
    if let Some(open) = [listen, cache_listen].into_iter().find(|address| is_local && !address.ip().is_loopback()) {
        return Err(CommandError::new(format!("{open} is reachable from other machines, so it needs TLS"))
            .hint("a cluster without TLS is limited to one machine; its agents must listen on loopback addresses"));
    }
    let authorities = connect::ca_bundle_path();
    let exchange = (!arguments.no_peers).then_some(ExchangeConfig { listen: cache_listen, authorities });
    let users = users(&arguments, !is_local)?;
    let dns = dns_address(&arguments);
    let host = host_config(&arguments)?;
    let config = AgentConfig {
        node: arguments.node,
        servers: arguments.cluster.server,
        security,
        data: arguments.data,
        address: arguments.address,
        listen,
        capacity: Capacity { cpu: cpu(), memory: memory()?, ports: arguments.ports },
        exec_dir: arguments.exec_dir,
        nix: arguments.nix.config(),
        sources,
        exchange,
        base_env: base_environment(),
        users,
        shim_command: vec![icefield_command::environment::own_binary(), "shim".into()],
        templates: crate::template_worker(),
        secrets_on_disk: is_local,
        timings: Timings::default(),
        log: LogLimits::default(),
        archived_logs: LogRetention { keep_for: arguments.log_retention, bytes: arguments.log_max_size },
        system,
        // A development cluster shows the error of a replica itself, and must start at once.
        checks_drivers: !is_local && !arguments.no_driver_checks,
        guests: arguments.guests.config(),
        metrics: arguments.metrics,
        clock: Some(arguments.clock.config()),
        host,
        dns: dns.map(|listen| DnsConfig { listen, forward: dns_forwarding(arguments.dns_forward) }),
    };
    runtime.block_on(serve(config)).map_err(|error| CommandError::caused_by("the agent failed", &error))?;
    Ok(0)
}

async fn serve(config: AgentConfig) -> Result<(), AgentError> {
    tracing::info!(version = env!("CARGO_PKG_VERSION"), node = %config.node, "starting the agent");
    let mut agent = Agent::start(config).await?;
    let signal = tokio::select! {
        signal = shutdown_signal() => signal,
        error = agent.failed() => return Err(error),
    };
    // A restart by systemd must not affect the replicas, but Ctrl-C stops them.
    agent.shut_down(if signal == SignalKind::interrupt() { Shutdown::Stop } else { Shutdown::Leave }).await?;
    tracing::info!("the agent has shut down");
    Ok(())
}

/// Returns the users that services run as. In a dev cluster, they run as the developer.
fn users(arguments: &AgentArgs, is_fleet: bool) -> Result<ServiceUsers, CommandError> {
    let users = arguments.allow_user.iter().cloned().map(Privilege::User);
    let groups = arguments.allow_group.iter().cloned().map(Privilege::Group);
    let capabilities = arguments.allow_capability.iter().copied().map(Privilege::Capability);
    let bridges = arguments.allow_bridge.iter().cloned().map(Privilege::Bridge);
    let allowed: Vec<Privilege> = users.chain(groups).chain(capabilities).chain(bridges).collect();
    match (geteuid().is_root(), is_fleet, allowed.first()) {
        (true, true, _) => Ok(ServiceUsers::Own { allowed }),
        (true, false, _) => Ok(ServiceUsers::Named),
        (false, _, None) => {
            tracing::info!(
                "this agent is not root: all services run as its user, and cannot use privileged ports, network volumes, or the \
                 node's users, groups and capabilities"
            );
            Ok(ServiceUsers::Agent)
        }
        (false, _, Some(first)) => {
            let option = first.option();
            let message =
                "requires the agent to run as root: an unprivileged agent can only run services as its own user";
            Err(CommandError::new(format!("{option} {message}"))
                .hint(format!("start the agent as root, or omit {option}")))
        }
    }
}

/// Returns the configuration for switching the node to the system of its base; `None` if the agent leaves the system alone.
fn system(arguments: &AgentArgs, sources: &Sources) -> Option<SystemConfig> {
    let profile = arguments.system_profile.clone()?;
    let mut environment = base_environment();
    environment.extend(std::env::vars().filter(|(name, _)| name.starts_with("NIX_")));
    // The switch may restart the agent. It runs in its own unit, so that it survives that; `--pipe` connects its output to the file that
    // the agent gives it.
    let isolated = ["systemd-run", "--quiet", "--collect", "--wait", "--pipe", "--unit=icefield-activation"];
    let is_isolated = std::path::Path::new("/run/systemd/system").exists() && arguments.system_run == *"/run";
    Some(SystemConfig {
        profile,
        run: arguments.system_run.clone(),
        environment,
        sources: sources.clone(),
        switch: if is_isolated { isolated.map(str::to_owned).to_vec() } else { Vec::new() },
        reboot: arguments.reboot_command.split_whitespace().map(str::to_owned).collect(),
        boot_id: arguments.boot_id.clone(),
    })
}

/// Returns the agent's credentials: the token of a plain HTTP cluster, or else the stored identity. Joins first if there is no identity or
/// --join has a new token.
async fn security(arguments: &AgentArgs) -> Result<Security, CommandError> {
    let servers = connect::server_urls(&arguments.cluster.server)?;
    let directory = IdentityDirectory::new(&arguments.data);
    if servers.iter().all(|url| url.starts_with("http://")) {
        if directory.identity().exists() {
            let message =
                format!("the node in {} has a certificate and cannot use plain HTTP", arguments.data.display());
            return Err(CommandError::new(message).hint("use https:// server URLs, or another --data directory"));
        }
        let token = match &arguments.plain {
            Some(file) => Some(connect::read_local_token(file)?),
            None => connect::local_token(&servers)?,
        };
        return token.map(Security::Plain).ok_or_else(|| {
            CommandError::new("the cluster requires a token, and none was given")
                .hint("set ICEFIELD_TOKEN to the contents of the file `token` in the cluster's data directory")
        });
    }
    let failed = |error: &dyn std::error::Error| CommandError::caused_by("cannot load the agent's identity", error);
    let own = Identity::Node(arguments.node.clone());
    let token = match join_token(arguments.join.as_deref(), directory.identity().exists())? {
        Some(token) => Some(token.parse::<JoinToken>().map_err(|error| failed(&error))?),
        None => None,
    };
    let is_new_token = token.as_ref().is_some_and(|token| !directory.was_issued_for(token.id()));
    if let Some(content) = directory.load().map_err(|error| failed(&error))?
        && !is_new_token
    {
        let found = content.credential.as_ref().map(|credential| credential.identity().clone());
        return match found {
            Some(found) if found == own => {
                let keyring = saved_keyring(directory, content);
                // Servers may have been removed while the agent was down, and must no longer be trusted.
                if let Err(error) = keyring.discover(&servers).await {
                    tracing::warn!(%error, "this node does not trust most of the servers; it may have to rejoin");
                }
                Ok(Security::Tls(keyring))
            }
            found => {
                let found = found.map_or_else(|| "nobody".into(), |found| found.to_string());
                let message = format!("the identity in {} belongs to {found}, not {own}", arguments.data.display());
                Err(CommandError::new(message).hint("give each node its own data directory"))
            }
        };
    }
    let Some(token) = token else {
        return Err(CommandError::new(format!("node {} has not joined yet", arguments.node)).hint(format!(
            "create a token with `icefield auth join-token create --node {}`, and pass it with --join",
            arguments.node
        )));
    };
    let content =
        icefield_client::join(&directory, &servers, &token, own.into()).await.map_err(|error| match error {
            JoinError::Rejected { source, .. } => match *source {
                ClientError::Rejected(body) if body.code == ErrorCode::Unauthenticated => CommandError::new(
                    body.message,
                )
                .hint(format!("create a new token with `icefield auth join-token create --node {}`", arguments.node)),
                source => CommandError::from(source),
            },
            other => failed(&other),
        })?;
    icefield_agent::accept_any_generation(&arguments.data).map_err(|error| failed(&error))?;
    tracing::info!("this node has joined the cluster");
    Ok(Security::Tls(saved_keyring(directory, content)))
}

/// Returns a keyring that writes its changes into the directory.
fn saved_keyring(directory: IdentityDirectory, content: KeyringContent) -> Keyring {
    Keyring::with_listener(content, move |content| {
        if let Err(error) = directory.save(content) {
            tracing::warn!(%error, "cannot save the cluster's CA bundle; it will be fetched again");
        }
    })
}
