use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::is_local_url;
use icefield_client::{Http, HttpOptions, IdentityDirectory};
use icefield_cluster::reconcile::Config;
use icefield_command::CommandError;
use icefield_command::token_argument::{join_token, token_or_file};
use icefield_raft::{DirectoryDisk, Timings};
use icefield_server::{AuditSink, Clock, Security, Server, ServerConfig, ServerError, StartError, StartMode};
use icefield_spec::Millis;

use crate::args::clock::ChronyArgs;
use crate::daemon::{die_with_parent, log_to_stderr, shutdown_signal};
use crate::open_files::{raise_file_limit, set_cloexec_on_inherited_fds};
use crate::{connect, output};

/// Runs a control plane server
///
/// Servers replicate the cluster state with Raft, and schedule replicas. A cluster has one to seven: three tolerate one failure, five
/// tolerate two. Start the first server with --new-cluster, and the others with --join. Restarts need neither: each server resumes from its
/// data directory.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// The server's name; no two servers of a cluster may share one
    #[arg(long)]
    name: String,
    /// The address and port to listen on
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: SocketAddr,
    /// The URL that others reach this server by, if it is not https://ADDRESS:PORT
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// Bootstrap a new cluster, if the data directory is empty
    #[arg(long, conflicts_with_all = ["join", "peer"], help_heading = "Joining a cluster")]
    new_cluster: bool,
    /// Join the cluster of this server, if the directory is empty; may be repeated
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        conflicts_with = "peer",
        help_heading = "Joining a cluster"
    )]
    join: Vec<String>,
    /// The join token (`icefield auth join-token create --as-server`), or @FILE with it, which may be deleted once the server has
    /// joined
    #[arg(
        long,
        env = "ICEFIELD_JOIN_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = "Joining a cluster"
    )]
    token: Option<String>,
    /// The name of the server that this one replaces: a dead one, or one to be retired
    #[arg(long, value_name = "NAME", requires = "join", help_heading = "Joining a cluster")]
    replace: Option<String>,
    /// An initial member, to bootstrap several servers at once; repeat for each, including this one
    #[arg(long, hide = true, value_name = "NAME=URL", value_parser = peer)]
    peer: Vec<(String, String)>,
    /// Serve plain HTTP on loopback, and accept the token in this file
    #[arg(long, hide = true, value_name = "FILE", conflicts_with = "advertise")]
    plain: Option<PathBuf>,
    /// Remove the default waiting times from applied specs
    #[arg(long, hide = true, requires = "plain")]
    skip_waits: bool,
    /// Also send the audit log to this destination: `syslog` (or syslog:SOCKET), an https:// URL that accepts JSON lines, or @FILE with one
    /// of these; may be repeated
    #[arg(long, env = "ICEFIELD_AUDIT_TO", hide_env_values = true, value_name = "SINK")]
    audit_to: Vec<String>,
    /// The directory of executables that telemetry() may run for alerts
    #[arg(long, value_name = "DIR", default_value = "/etc/icefield/alerts")]
    alert_programs: PathBuf,
    /// The Raft heartbeat interval, from 75ms to 1s. The round-trip time between servers must be well under four intervals, so raise it on
    /// all servers if they are far apart. Leader failover takes six to ten intervals
    #[arg(long, env = "ICEFIELD_HEARTBEAT", value_name = "TIME", default_value = "75ms", value_parser = heartbeat)]
    heartbeat: Millis,
    /// The directory for the server's state; no two servers may share one
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    chrony: ChronyArgs,
    /// Exit when the parent process exits
    #[arg(long, hide = true, value_name = "PID")]
    die_with_parent: Option<i32>,
}

fn heartbeat(text: &str) -> Result<Millis, &'static str> {
    let time = text.parse::<Millis>().ok().filter(|time| (75..=1_000).contains(&time.get()));
    time.ok_or("must be between 75ms and 1s")
}

pub(crate) fn run(arguments: ServerArgs) -> Result<u8, CommandError> {
    if let Some(parent) = arguments.die_with_parent {
        die_with_parent(parent)?;
    }
    set_cloexec_on_inherited_fds();
    log_to_stderr();
    raise_file_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers()).enable_all().build()?;
    let start_mode = match (arguments.new_cluster, arguments.join, arguments.peer) {
        (true, _, _) => StartMode::Form(Vec::new()),
        (false, servers, _) if !servers.is_empty() => {
            StartMode::Join { servers: connect::server_urls(&servers)?, replaces: arguments.replace }
        }
        (false, _, peers) if !peers.is_empty() => StartMode::Form(peers),
        (false, _, _) => StartMode::Resume,
    };
    let joins = matches!(start_mode, StartMode::Join { .. });
    let security = match &arguments.plain {
        Some(file) => Security::Plain(connect::read_local_token(file)?),
        None => Security::Tls {
            token: join_token(arguments.token.as_deref(), !joins || is_member(&arguments.data))?,
            advertise: arguments.advertise,
        },
    };
    let config = ServerConfig {
        extras: extras(&security, arguments.alert_programs, arguments.chrony.chrony, arguments.skip_waits),
        name: arguments.name,
        listen: arguments.listen,
        security,
        start_mode,
        data: arguments.data,
        audit_to: arguments.audit_to.iter().map(|sink| audit_sink(sink)).collect::<Result<_, _>>()?,
        timings: Timings::with_heartbeat(arguments.heartbeat.duration()),
        cluster: Config::default(),
        templates: crate::template_worker(),
    };
    if runtime.block_on(serve(config))? == Shutdown::ClockStepped {
        drop(runtime);
        tracing::warn!("the system clock was stepped; restarting the server");
        let error = std::process::Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec();
        return Err(CommandError::caused_by("cannot restart the server", &error));
    }
    Ok(0)
}

/// The reason for a graceful shutdown.
#[derive(PartialEq, Eq)]
enum Shutdown {
    Signal,
    ClockStepped,
}

async fn serve(config: ServerConfig) -> Result<Shutdown, CommandError> {
    tracing::info!(version = env!("CARGO_PKG_VERSION"), name = config.name, listen = %config.listen, "starting the server");
    let joins = matches!(config.start_mode, StartMode::Join { .. });
    // `icefield dev` has no certificates, and its clock steps whenever a laptop wakes up.
    let follows_clock = matches!(config.security, Security::Tls { .. });
    let clock = Clock::start();
    let failed = |error: &dyn std::error::Error| CommandError::caused_by("cannot start the server", error);
    let refused = |error: StartError| {
        let code = if matches!(error, StartError::Removed(_)) { EXIT_SERVER_REMOVED } else { 1 };
        failed(&error).code(code)
    };
    let started = match config.security {
        Security::Plain(_) => {
            let listener = icefield_dev_cluster::listen(config.listen).map_err(|error| failed(&error))?;
            Server::start_on(listener, config).await
        }
        Security::Tls { .. } => Server::start(config).await,
    };
    let server = started.map_err(refused)?;
    if let Some(path) = server.admin_token() {
        output::line(&format!(
            "created the cluster CA; the initial admin token is in {}\nlog in with it: icefield login https://{} < {}",
            path.display(),
            server.address(),
            path.display()
        ))?;
    }
    if joins {
        output::line(&format!(
            "this server is at {}; `icefield cluster member list` shows when it has caught up and become a voter",
            server.address()
        ))?;
    }
    let mut shutdown = Shutdown::Signal;
    let until = async {
        tokio::select! {
            _ = shutdown_signal() => {}
            () = clock.wait_for_step(), if follows_clock => shutdown = Shutdown::ClockStepped,
        }
    };
    server.run_until(until).await.map_err(|error| {
        let code = if matches!(error, ServerError::Removed(_)) { EXIT_SERVER_REMOVED } else { 1 };
        CommandError::caused_by("the server stopped", &error).code(code)
    })?;
    tracing::info!("the server has shut down");
    Ok(shutdown)
}

/// Returns the hooks and settings that the CLI injects into a server.
fn extras(
    security: &Security,
    alert_programs: PathBuf,
    chrony: SocketAddr,
    skips_waits: bool,
) -> icefield_server::Extras {
    let is_local = matches!(security, Security::Plain(_));
    // The developer who may change the file of a cluster without TLS may run any program anyway.
    let alert_programs = match is_local {
        true => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect(),
        false => vec![alert_programs],
    };
    icefield_server::Extras {
        pages: icefield_dashboard::pages(),
        evaluator: Some(crate::uploaded_files::evaluate),
        authorities: connect::ca_bundle_path(),
        alert_programs,
        chrony: Some(chrony),
        is_local,
        skips_waits,
    }
}

/// The exit code of a server that was removed from its cluster and should not be restarted.
const EXIT_SERVER_REMOVED: u8 = 5;

/// Returns true if the server with the directory `data` has joined its cluster, or was restored from a backup.
fn is_member(data: &Path) -> bool {
    IdentityDirectory::new(data).identity().exists()
        || DirectoryDisk::open(data.to_owned()).is_ok_and(|disk| icefield_raft::is_used(&disk))
}

/// Parses a destination of the audit log.
fn audit_sink(text: &str) -> Result<AuditSink, CommandError> {
    let text = token_or_file(text)?;
    let hint = "expected `syslog`, syslog:SOCKET, or the URL of a collector that accepts JSON lines";
    match text.split_once(':') {
        None if text == "syslog" => Ok(AuditSink::Syslog(None)),
        Some(("syslog", socket)) if socket.starts_with('/') => Ok(AuditSink::Syslog(Some(socket.into()))),
        Some(("https", _)) => {
            let http = connect::public_http(HttpOptions::default())?;
            Ok(AuditSink::Http { url: text, http })
        }
        Some(("http", _)) if is_local_url(&text) => {
            Ok(AuditSink::Http { http: Http::new(HttpOptions::default(), None), url: text })
        }
        Some(("http", _)) => Err(CommandError::new("a remote audit sink must use https://").hint(hint)),
        // The text is not shown, because it may be a URL with a password.
        _ => Err(CommandError::new("invalid --audit-to sink").hint(hint)),
    }
}

fn peer(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, url)) if !name.is_empty() && url.starts_with("http://") => Ok((name.into(), url.into())),
        _ => Err("expected NAME=URL, such as s1=http://127.0.0.1:7700".into()),
    }
}

/// Returns the number of worker threads for requests and Raft traffic. Long tasks have dedicated threads.
///
/// With fewer than four cores there is one: a second one would cost more in wake-ups than it gains.
fn workers() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / 2).clamp(1, 2)
}
