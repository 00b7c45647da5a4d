use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use icefield_cache::certificate_config;
use icefield_client::{Client, Keyring};
use icefield_command::CommandError;
use icefield_fleet::ssh_keys::{read_ssh_keys, read_text};
use icefield_gitops::{Developer, Endpoint, HostKey, check_tools, run_sync_loop, serve_https, serve_socket, serve_ssh};
use icefield_listen::Security;
use tokio::net::UnixListener;
use tokio::task::JoinSet;

use super::options::EndpointArgs;
use crate::args::ClusterArgs;
use crate::connect;
use crate::daemon::{die_with_parent, log_to_stderr, shutdown_signal};
use crate::open_files::{raise_file_limit, set_cloexec_on_inherited_fds};

/// Runs the git endpoint of the server on this machine
///
/// Accepts pushes and syncs GitOps sources. Requires git and bubblewrap; builds also need slirp4netns, ip, and Nix or Podman. Run one on
/// every server: they share the repositories and the SSH host key.
#[derive(Debug, Args)]
pub(crate) struct GitServeArgs {
    /// Serve SSH at this address
    #[arg(long, value_name = "ADDRESS:PORT")]
    ssh: Option<SocketAddr>,
    /// Serve HTTPS at this address, for pushes with a token and for webhooks
    #[arg(long, value_name = "ADDRESS:PORT")]
    https: Option<SocketAddr>,
    /// The certificate chain for HTTPS; by default the server's own, which is for the name server.icefield
    #[arg(long, value_name = "FILE", requires = "certificate_key")]
    certificate: Option<PathBuf>,
    /// The private key of --certificate
    #[arg(long, value_name = "FILE", requires = "certificate")]
    certificate_key: Option<PathBuf>,
    /// Accept sessions from the system's sshd on this socket. Members of --socket-group can use it to impersonate any user
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// The group of the account that sshd runs the forced command as
    #[arg(long, value_name = "GROUP", requires = "socket")]
    socket_group: Option<String>,
    /// With --plain: the file with the developer's public keys
    #[arg(long, hide = true, value_name = "FILE")]
    developer_key: Vec<PathBuf>,
    /// Derive the host key from this file instead of the cluster's secret
    #[arg(long, hide = true, value_name = "FILE")]
    host_secret: Option<PathBuf>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The interval at which the endpoint checks whether its binary was replaced.
const UPGRADE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn run(cluster: &ClusterArgs, arguments: &GitServeArgs) -> Result<u8, CommandError> {
    let options = &arguments.endpoint;
    options.die_with_parent.map_or(Ok(()), die_with_parent)?;
    set_cloexec_on_inherited_fds();
    log_to_stderr();
    raise_file_limit();
    check_tools()?;
    let (connections, identity) = options.connections(cluster)?;
    let developer = match &options.plain {
        Some(file) => {
            Some(Developer { keys: read_ssh_keys(&arguments.developer_key)?, token: connect::read_local_token(file)? })
        }
        None => None,
    };
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        servers = cluster.server.join(" "),
        "starting the git endpoint"
    );
    let client = connections.client(None);
    let command = options.session_command(cluster);
    let endpoint = Endpoint::new(client.clone(), identity.clone(), developer, command, options.directories()?)?;
    connect::runtime()?.block_on(async {
        // Reload during startup too: it needs the cluster, and after long downtime the server must first renew its certificate.
        if let Some(identity) = identity.clone() {
            tokio::spawn(identity.reload_periodically());
        }
        let serving = async {
            let keyring = identity.as_ref().map(|identity| &identity.keyring);
            let _tasks = start(arguments, &endpoint, &client, keyring).await?;
            // After an upgrade, systemd starts the new binary.
            while !endpoint.is_idle() || std::env::current_exe().is_ok_and(|program| program.exists()) {
                tokio::time::sleep(UPGRADE_CHECK_INTERVAL).await;
            }
            tracing::info!("the binary was replaced; exiting");
            Ok(0)
        };
        tokio::select! {
            ended = serving => ended,
            _ = shutdown_signal() => {
                tracing::info!("the git endpoint has shut down");
                Ok(0)
            }
        }
    })
}

/// Starts serving, until the returned tasks are dropped.
async fn start(
    arguments: &GitServeArgs,
    endpoint: &Arc<Endpoint>,
    client: &Client,
    keyring: Option<&Keyring>,
) -> Result<JoinSet<()>, CommandError> {
    let listen = |address: SocketAddr| {
        let listener = if keyring.is_some() {
            icefield_listen::bind_reserved(address)
        } else {
            icefield_dev_cluster::listen(address)
        };
        listener.map_err(|error| CommandError::caused_by(format!("cannot listen on {address}"), &error))
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(run_sync_loop(Arc::clone(endpoint)));
    if let Some(address) = arguments.https {
        let security = match (&arguments.certificate, &arguments.certificate_key, keyring) {
            (Some(chain), Some(key), _) => Security::Certificate(
                certificate_config(&read_text(chain)?, &read_text(key)?)
                    .map_err(|error| CommandError::caused_by(format!("cannot use {}", chain.display()), &error))?,
            ),
            (_, _, keyring) => keyring.map_or(Security::Plain, |keyring| Security::Rotating(keyring.server_configs())),
        };
        tasks.spawn(serve_https(Arc::clone(endpoint), listen(address)?, security));
        tracing::info!(%address, "serving HTTP");
    }
    if let Some(path) = &arguments.socket {
        let listener = open_socket(path, arguments.socket_group.as_deref())
            .map_err(|error| CommandError::caused_by(format!("cannot listen on {}", path.display()), &error))?;
        tasks.spawn(serve_socket(Arc::clone(endpoint), listener));
    }
    if let Some(address) = arguments.ssh {
        let key = loop {
            let found = match &arguments.host_secret {
                Some(file) => Ok(HostKey::derive(read_text(file)?.as_bytes())),
                None => HostKey::of_cluster(client).await,
            };
            match found {
                Err(error) if error.is_transient() => {
                    tracing::warn!(throttled = true, %error, "waiting for the host key")
                }
                found => break found?,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        let listener = listen(address)?;
        tracing::info!(%address, "serving SSH with the host key {}", key.fingerprint());
        tasks.spawn(serve_ssh(Arc::clone(endpoint), listener, key));
    }
    Ok(tasks)
}

fn open_socket(path: &Path, group: Option<&str>) -> std::io::Result<UnixListener> {
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }
    // Nobody may connect before it has its group.
    let usual = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o177));
    let listener = UnixListener::bind(path);
    rustix::process::umask(usual);
    let listener = listener?;
    if let Some(group) = group {
        if !Command::new("chgrp").args(["--", group]).arg(path).status()?.success() {
            return Err(std::io::Error::other(format!("cannot change the socket's group to {group}")));
        }
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    }
    Ok(listener)
}
