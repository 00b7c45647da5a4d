use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use icefield_client::{Http, HttpOptions, IdentityDirectory, Keyring, KeyringContent, SharedIdentity};
use icefield_command::CommandError;
use icefield_command::environment::variable;
use icefield_gitops::{BuildSettings, Connections, Directories, Network, SandboxSettings, Session};
use icefield_pki::ExpectedPeer;

use crate::args::ClusterArgs;
use crate::args::build::BuildArgs;
use crate::connect;
use crate::daemon::die_with_parent;

/// The options that an endpoint shares with its sessions.
#[derive(Debug, Clone, Args)]
pub(crate) struct EndpointArgs {
    /// The local server's data directory. Sessions use its certificate
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The directory for repository clones and build caches [default: --data with the suffix `-git`]
    #[arg(long, value_name = "DIR")]
    work: Option<PathBuf>,
    /// The network access of builds and GitOps fetches
    #[arg(long, value_enum, default_value_t = BuildNetwork::Outside)]
    build_network: BuildNetwork,
    /// Use plain HTTP on loopback, with the token in this file
    #[arg(long, hide = true, value_name = "FILE")]
    pub(super) plain: Option<PathBuf>,
    /// Exit when the parent process exits
    #[arg(long, hide = true, value_name = "PID")]
    pub(super) die_with_parent: Option<i32>,
    #[command(flatten)]
    build: BuildArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum BuildNetwork {
    /// The destinations of the team's egress policy; for operators, all but loopback addresses and a cloud's metadata service
    Outside,
    /// The host's network, unrestricted
    Host,
    /// No network
    None,
}

impl EndpointArgs {
    pub(super) fn directories(&self) -> Result<Directories, CommandError> {
        let beside = || PathBuf::from(format!("{}-git", self.data.components().as_path().display()));
        let work = self.work.clone().unwrap_or_else(beside);
        Directories::open(&work)
            .map_err(|error| CommandError::caused_by(format!("cannot use {}", work.display()), &error))
    }

    /// Reads the server's identity, which the server renews.
    fn identity(&self) -> Result<KeyringContent, CommandError> {
        let failed = || format!("no server identity found in {}", self.data.display());
        let found =
            IdentityDirectory::new(&self.data).load().map_err(|error| CommandError::caused_by(failed(), &error))?;
        found.ok_or_else(|| {
            CommandError::new(failed())
                .hint("--data must be the data directory of a server that has joined its cluster")
        })
    }

    /// Returns the connections to the cluster, and the identity that they use if they have TLS.
    pub(super) fn connections(
        &self,
        cluster: &ClusterArgs,
    ) -> Result<(Connections, Option<SharedIdentity>), CommandError> {
        let named = connect::server_urls(&cluster.server)?;
        if named.is_empty() {
            return Err(CommandError::new("no server specified")
                .hint("pass this machine's server with --server https://ADDRESS:PORT"));
        }
        if let Some(file) = &self.plain {
            let http = Http::local(HttpOptions::default(), &connect::read_local_token(file)?);
            return Ok((Connections { http, servers: named }, None));
        }
        let identity = self.identity()?;
        let others = identity.urls(&[]).into_iter().filter(|url| !named.contains(url));
        let servers = named.iter().cloned().chain(others).collect();
        let keyring = Keyring::new(identity);
        let http = keyring.http(HttpOptions::default(), ExpectedPeer::Server);
        let directory = IdentityDirectory::new(&self.data);
        Ok((Connections { http, servers }, Some(SharedIdentity { directory, keyring })))
    }

    /// Returns the command that runs a session of this process, without the session's directory.
    pub(super) fn session_command(&self, cluster: &ClusterArgs) -> Vec<OsString> {
        let network = self.build_network.to_possible_value().map(|value| value.get_name().into()).unwrap_or_default();
        let mut command = vec![
            icefield_command::environment::own_binary(),
            "git".into(),
            "session".into(),
            "--build-network".into(),
            network,
        ];
        command.extend(["--die-with-parent".into(), std::process::id().to_string().into()]);
        command.extend(["--server".into(), cluster.server.join(",").into()]);
        for (option, path) in
            [("--data", Some(&self.data)), ("--work", self.work.as_ref()), ("--plain", self.plain.as_ref())]
        {
            command.extend(path.into_iter().flat_map(|path| [option.into(), path.into()]));
        }
        command.extend(self.build.options().arguments());
        command
    }

    /// Opens the session with this directory.
    pub(super) fn session(&self, cluster: &ClusterArgs, directory: &Path) -> Result<Session, CommandError> {
        self.die_with_parent.map_or(Ok(()), die_with_parent)?;
        Ok(Session::open(
            directory,
            self.directories()?,
            self.connections(cluster)?.0,
            variable("PATH").unwrap_or_default(),
        )?)
    }

    pub(super) fn build_settings(&self) -> BuildSettings {
        let network = match self.build_network {
            BuildNetwork::Outside => Network::Outside,
            BuildNetwork::Host => Network::Host,
            BuildNetwork::None => Network::None,
        };
        BuildSettings {
            sandbox: sandbox_settings(network),
            build: self.build.options(),
            render_plan: crate::render::plan,
        }
    }
}

/// Returns the settings for the sandboxes of this machine.
pub(super) fn sandbox_settings(network: Network) -> SandboxSettings {
    // Within the sandbox, Nix builds as its only user.
    let nix = format!("{}\nbuild-users-group =\n", variable("NIX_CONFIG").unwrap_or_default().display());
    let authorities = connect::ca_bundle_path();
    let mut variables = vec![("NIX_CONFIG".into(), nix.into())];
    variables.extend(
        ["SSL_CERT_FILE", "GIT_SSL_CAINFO", "NIX_SSL_CERT_FILE"].map(|name| (name.into(), authorities.clone().into())),
    );
    let program = icefield_command::environment::own_binary().into();
    let search_path = variable("PATH").unwrap_or_default();
    // Files in /etc/ssl/certs are there anyway.
    let readable = Vec::from_iter(Some(authorities).filter(|file| !file.starts_with("/etc/ssl/certs")));
    SandboxSettings { program, search_path, network, readable, variables }
}
