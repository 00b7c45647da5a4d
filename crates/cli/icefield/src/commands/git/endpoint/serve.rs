use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use icefield_command::CommandError;
use icefield_command::environment::own_binary;
use icefield_fleet::ssh_keys::{read_ssh_keys, read_text};
use icefield_gitops::{Developer, Endpoint, Listener, check_tools, run_sync_loop, serve_socket};
use icefield_pki::certificate_config;
use icefield_process::{Run, SHORT};
use tokio::net::UnixListener;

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
    /// The certificate chain for HTTPS; by default one of the cluster's CA, for the name git.icefield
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
    let endpoint = Endpoint::new(client, identity.clone(), developer, command, options.directories()?)?;
    connect::runtime()?.block_on(async {
        // Reload during startup too: it needs the cluster, and after long downtime the server must first renew its certificate.
        if let Some(identity) = identity.clone() {
            tokio::spawn(identity.reload_periodically());
        }
        let listener = listener(arguments, identity.is_some())?;
        tokio::spawn(run_sync_loop(Arc::clone(&endpoint)));
        if let Some(path) = &arguments.socket {
            let socket = open_socket(path, arguments.socket_group.as_deref())
                .map_err(|error| CommandError::caused_by(format!("cannot listen on {}", path.display()), &error))?;
            tokio::spawn(serve_socket(Arc::clone(&endpoint), socket));
        }
        let program = own_binary();
        let has_listener = listener.ssh.is_some() || listener.https.is_some();
        let serving = async {
            // After an upgrade, systemd starts the new binary.
            while !endpoint.is_idle() || std::env::current_exe().is_ok_and(|program| program.exists()) {
                tokio::time::sleep(UPGRADE_CHECK_INTERVAL).await;
            }
            tracing::info!("the binary was replaced; exiting");
            Ok(0)
        };
        tokio::select! {
            ended = serving => ended,
            Err(error) = listener.run(Arc::clone(&endpoint), &program), if has_listener => Err(error),
            _ = shutdown_signal() => {
                tracing::info!("the git endpoint has shut down");
                Ok(0)
            }
        }
    })
}

/// Binds the ports, and reads the keys that the options name.
fn listener(arguments: &GitServeArgs, is_secure: bool) -> Result<Listener, CommandError> {
    let listen = |address: SocketAddr| {
        let listener =
            if is_secure { icefield_listen::bind_reserved(address) } else { icefield_dev_cluster::listen(address) };
        tracing::info!(%address, "listening");
        listener.map_err(|error| CommandError::caused_by(format!("cannot listen on {address}"), &error))
    };
    let mut certificate = None;
    if let Some((file, key)) = arguments.certificate.as_ref().zip(arguments.certificate_key.as_ref()) {
        let (chain, key) = certificate.insert((read_text(file)?, read_text(key)?));
        certificate_config(chain, key)
            .map_err(|error| CommandError::caused_by(format!("cannot use {}", file.display()), &error))?;
    }
    Ok(Listener {
        host_secret: arguments.host_secret.as_deref().map(read_text).transpose()?.map(|text| text.into_bytes().into()),
        certificate,
        https: arguments.https.map(listen).transpose()?,
        ssh: arguments.ssh.map(listen).transpose()?,
    })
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
        Run::new(Command::new("chgrp").args(["--", group]).arg(path), SHORT).stdout_text()?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    }
    Ok(listener)
}
