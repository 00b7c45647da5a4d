pub(crate) mod hosting;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::{Condition, ConditionKind, NodeState};
use icefield_command::CommandError;
use icefield_command::environment::{own_binary, variable};
use icefield_command::paint::style;
use icefield_command::token_argument::token_or_file;
use icefield_fleet::join::{TokenHolder, create_token, server_urls};
use icefield_pki::{Bundle, JoinToken};
use icefield_provision::install::{
    BackupSource, FirstStart, HostFacts, Installation, Program, SERVER_DATA, SERVER_PORT, Shell, SshTarget, Step,
};
use icefield_spec::is_public;
use icefield_spec::{Millis, Name};

use self::hosting::HostingArgs;
use super::apply::confirmed;
use super::cluster::recovery_key;
use super::login::log_in;
use crate::args::ClusterArgs;
use crate::{connect, output};

/// The lifetime of a join token, which is used immediately.
const TOKEN_TTL: Millis = Millis::new(600_000);
/// The environment variables that a restore passes on to restic.
const S3_VARIABLES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"];

/// Sets up a Linux or NixOS machine as a node, or also as a server
///
/// Shows a plan, asks for confirmation, installs missing packages such as Podman, copies this binary to /usr/local/bin, and writes and
/// starts systemd units. The machine joins the cluster that you are logged in to, or bootstraps a new one. The command is idempotent. It
/// requires root or passwordless sudo. On NixOS, the node's base brings the packages and takes over at the first `icefield apply`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InstallArgs {
    /// Install on this remote machine instead of locally
    #[arg(long, value_name = "ssh://USER@HOST")]
    on: Option<SshTarget>,
    /// Bootstrap a new cluster with this machine as its first server, and log in to it; --context names the login
    #[arg(long, conflicts_with_all = ["as_server", "token"])]
    new_cluster: bool,
    /// Restore the new cluster from the backups in this target, such as `s3:https://HOST/BUCKET/PREFIX`. Its credentials are taken from
    /// `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`
    #[arg(long, value_name = "TARGET", requires_all = ["new_cluster", "recovery_key"])]
    restore: Option<String>,
    /// The file from `icefield cluster recovery-key`
    #[arg(long, value_name = "FILE", requires = "restore")]
    recovery_key: Option<PathBuf>,
    /// The snapshot to restore [default: the newest]
    #[arg(long, value_name = "ID", requires = "restore")]
    snapshot: Option<String>,
    /// Run a server, too; a cluster should have three or five
    #[arg(long)]
    as_server: bool,
    /// Give the server a git endpoint, for `git push` and `icefield gitops`. --domain and --restore do that, too
    #[arg(long)]
    git: bool,
    /// Run only the server, and no replicas
    #[arg(long)]
    no_agent: bool,
    /// Install no packages, and do without the features that need the missing ones
    #[arg(long)]
    no_packages: bool,
    /// The node and server name [default: the hostname]
    #[arg(long)]
    name: Option<Name>,
    /// The address to advertise [default: the only private address, else that of --on; with --domain, the public one]
    #[arg(long)]
    address: Option<IpAddr>,
    /// Join the cluster of --server with this token (or @FILE), instead of creating one with your login
    #[arg(long, env = "ICEFIELD_JOIN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    /// Rejoin a machine after its removal or a restore, or let a reinstalled one replace the lost one with its name. The node keeps the
    /// volumes on its disk. A server that is no longer a member is stopped and its
    /// data directory renamed; --as-server starts a new one
    #[arg(long, conflicts_with = "new_cluster")]
    rejoin: bool,
    /// Install this binary instead of the running one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    ssh: SshArgs,
    /// Show the plan with the whole text of the units, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    hosting: HostingArgs,
}

/// The option for the SSH program.
#[derive(Debug, Clone, Args)]
pub(super) struct SshArgs {
    /// The SSH command and its options, separated by spaces
    #[arg(long, env = "ICEFIELD_SSH", value_name = "COMMAND", default_value = "ssh")]
    ssh: String,
}

impl SshArgs {
    /// Returns the SSH command and its options.
    pub(crate) fn command(&self) -> Vec<String> {
        self.ssh.split_whitespace().map(str::to_owned).collect()
    }
}

/// Reads the binary that `option` names, or else the running one. A client has no server and no agent, so it cannot install itself.
pub(super) fn program_or_own(given: Option<&Path>, option: &str) -> Result<Program, CommandError> {
    match given {
        Some(path) => Ok(Program::read(path)?),
        None if cfg!(feature = "linux") => Ok(Program::read(own_binary().as_ref())?),
        None => Err(CommandError::new("this icefield is only a client, and cannot run on a cluster's machines")
            .hint(format!("download the release's Linux binary, and pass it with {option} FILE"))),
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &InstallArgs) -> Result<u8, CommandError> {
    // The file may be a pipe, which can be read only once.
    let token = arguments.token.as_deref().map(token_or_file).transpose()?;
    let arguments = &InstallArgs { token, ..arguments.clone() };
    let shell =
        arguments.on.clone().map_or(Shell::Local, |target| Shell::Ssh { command: arguments.ssh.command(), target });
    let place = arguments.on.as_ref().map_or("this machine", |target| &target.host);
    let survey = HostFacts::of(&shell).map_err(|error| {
        CommandError::caused_by(format!("cannot run commands as root on {place}"), &error).hint(
            "this requires root or passwordless sudo, and SSH access for a remote machine; pass SSH options with --ssh",
        )
    })?;
    let mut installation = arguments.installation(cluster, &survey, place)?;
    let missing = installation.missing_packages(&survey);
    if arguments.installs_packages(&installation, &survey, place)? {
        installation.packages = missing;
    } else if !missing.is_empty() && !survey.is_nixos {
        output::line(&format!("{} {place} lacks {}", style("!").yellow(), missing.join(", ")))?;
    }
    let replaced = arguments.replaced_namesake(cluster, &survey, &installation)?;
    let hosting = arguments.hosting.plan(&shell, &survey, &installation.name)?;
    let steps = installation.steps(&survey);
    let Installation { name, address, .. } = &installation;
    let roles = [("a server", installation.server), ("a node", installation.agent)];
    let roles = roles.iter().filter(|(_, is)| *is).map(|(role, _)| *role).collect::<Vec<_>>().join(" and ");
    let is_repeated = arguments.new_cluster && survey.server_has_state && !installation.retires_server;
    let of = if is_repeated {
        "its existing cluster".into()
    } else if arguments.new_cluster {
        "a new cluster".into()
    } else {
        format!("the cluster at {}", installation.servers[0])
    };
    if steps.is_empty() && hosting.is_none() {
        output::line(&format!("{} {name} is already {roles}", style("✓").green()))?;
        if arguments.dry_run {
            return Ok(0);
        }
        if arguments.new_cluster {
            take_admin_token(&shell, &installation, cluster)?;
        }
        return check_drivers(&shell, &installation).map(|()| 0);
    }
    let verb = if is_repeated { "be" } else { "become" };
    output::line(&format!("{place} will {verb} {roles} of {of}, as {name} at {address}:"))?;
    for effect in arguments.side_effects(&installation, &replaced) {
        output::line(&format!("{} {effect}", style("+").green()))?;
    }
    for step in &steps {
        output::line(&format!("{} {step}", style("+").green()))?;
        if let (Step::WriteUnit(unit), true) = (step, arguments.dry_run) {
            output::print(&unit.text.lines().map(|line| format!("    {line}\n")).collect::<String>())?;
        }
    }
    for line in hosting.iter().flat_map(|hosting| hosting.describe(is_repeated)) {
        output::line(&format!("{} {line}", style("+").green()))?;
    }
    if arguments.dry_run {
        return Ok(0);
    }
    if !arguments.yes && !confirmed("Install?")? {
        return Err(CommandError::new("nothing was changed"));
    }
    if replaced.server {
        connect::runtime()?.block_on(connect::require(cluster)?.remove_server(name.as_str(), false))?;
    }
    for step in &steps {
        let first = match step {
            Step::StartAgent if replaced.node => {
                Some(FirstStart::Join(arguments.join_token(cluster, TokenHolder::Node(Some(name.clone())))?))
            }
            _ => arguments.first_start(step, cluster, &shell, &survey, &installation)?,
        };
        let report = installation.take(step, &shell, first).map_err(|error| {
            let other = if matches!(step, Step::InstallPackages(_)) { ", or add --no-packages" } else { "" };
            CommandError::caused_by(format!("cannot {step}"), &error)
                .hint(format!("fix the cause, then run the same command to resume{other}"))
        })?;
        report.as_deref().map_or(Ok(()), output::line)?;
    }
    output::line(&format!("{} {name} is {roles}", style("✓").green()))?;
    if arguments.new_cluster {
        take_admin_token(&shell, &installation, cluster)?;
    }
    check_drivers(&shell, &installation)?;
    if let Some(hosting) = hosting {
        hosting.establish(&installation, &survey)?;
    }
    if arguments.restore.is_some() {
        output::line(
            "next: install the other machines under their former names, and run `icefield backup restore --all`",
        )?;
    }
    if replaced.node {
        output::line(
            "next: `icefield status` shows the replicas that had data on the lost machine, and how to continue",
        )?;
    }
    Ok(0)
}

/// The roles in which a new machine takes the place of a lost one with its name.
#[derive(Debug, Default)]
struct Namesake {
    node: bool,
    server: bool,
}

impl InstallArgs {
    /// Describes what an installation does besides its steps.
    fn side_effects(&self, installation: &Installation, replaced: &Namesake) -> Vec<String> {
        let mut effects = Vec::new();
        if installation.rejoins && self.rejoin {
            effects.push("rejoin, and stop the replicas that this cluster does not know".into());
        } else if installation.rejoins {
            effects.push("rejoin, because the node's certificate has expired".into());
        }
        if replaced.node || replaced.server {
            effects.push(format!("replace the lost machine {}, and revoke its certificates", installation.name));
        }
        if installation.agent && is_public(installation.address) {
            effects.push("firewall the replicas' ports, because the address is public".into());
        }
        effects
    }

    /// Finds the members that have the name of a machine that is not one yet. Only `--rejoin` replaces them, and only if they are lost.
    fn replaced_namesake(
        &self,
        cluster: &ClusterArgs,
        survey: &HostFacts,
        Installation { name, agent, server, .. }: &Installation,
    ) -> Result<Namesake, CommandError> {
        if self.new_cluster || self.token.is_some() {
            return Ok(Namesake::default());
        }
        let status = connect::runtime()?.block_on(connect::require(cluster)?.status(None, connect::NO_WAIT))?;
        let node = status.nodes.iter().find(|node| node.name == *name && node.enrolled && node.started.is_some());
        let node = node.filter(|_| *agent && survey.node.is_none());
        let has_server = *server
            && survey.server.is_none()
            && status.servers.iter().any(|one| one.voter && one.name == name.as_str());
        let is_lost = |condition: &Condition| {
            condition.kind == ConditionKind::ServerLost && condition.is_about("server", name.as_str())
        };
        if node.is_some_and(|node| node.state != NodeState::Lost)
            || has_server && !status.conditions.iter().any(is_lost)
        {
            return Err(CommandError::new(format!("another machine is already named {name}, and is not lost"))
                .hint("choose another name with --name; if that machine is gone, wait until `icefield status` says so, and add --rejoin"));
        }
        if (node.is_some() || has_server) && !self.rejoin {
            return Err(CommandError::new(format!("a lost machine is named {name}"))
                .hint("--rejoin replaces it with this one; or choose another name with --name"));
        }
        Ok(Namesake { node: node.is_some(), server: has_server })
    }

    /// Returns the bootstrap or join parameters for a unit's first start.
    fn first_start(
        &self,
        step: &Step,
        cluster: &ClusterArgs,
        shell: &Shell,
        survey: &HostFacts,
        installation: &Installation,
    ) -> Result<Option<FirstStart>, CommandError> {
        let token = match step {
            Step::StartServer if survey.server.is_some() && !installation.retires_server => return Ok(None),
            Step::StartServer if self.restore.is_some() => return Ok(Some(FirstStart::Restored)),
            Step::StartServer if self.new_cluster => return Ok(Some(FirstStart::NewCluster)),
            Step::StartServer => self.join_token(cluster, TokenHolder::Server)?,
            Step::StartAgent if installation.rejoins => {
                self.join_token(cluster, TokenHolder::Node(Some(installation.name.clone())))?
            }
            Step::StartAgent if survey.node.is_some() => return Ok(None),
            Step::StartAgent if self.new_cluster => first_node_token(shell, installation)?,
            // A token for any new node cannot push out another machine that has the same host name.
            Step::StartAgent => self.join_token(cluster, TokenHolder::Node(None))?,
            Step::InstallPackages(_)
            | Step::RetireServer
            | Step::CopyBinary
            | Step::CreateUser
            | Step::Restore(_)
            | Step::WriteUnit(_)
            | Step::StartGit
            | Step::PrepareGit => {
                return Ok(None);
            }
        };
        Ok(Some(FirstStart::Join(token)))
    }

    /// Decides what to install, and rejects unsafe changes.
    fn installation(
        &self,
        cluster: &ClusterArgs,
        survey: &HostFacts,
        place: &str,
    ) -> Result<Installation, CommandError> {
        if !survey.has_systemd {
            return Err(CommandError::new(format!("{place} does not run systemd")));
        }
        if survey.is_upgrading {
            return Err(CommandError::new(format!("{place} has an unfinished upgrade, and will soon roll it back"))
                .hint("finish it with `icefield cluster upgrade`, or wait three minutes"));
        }
        let known = [&survey.server, &survey.node].into_iter().flatten().collect::<Vec<_>>();
        if known.iter().any(|name| name.is_empty()) {
            return Err(CommandError::new(format!(
                "{place} already joined a cluster in another way: from an image, through its NixOS configuration, or manually"
            ))
            .hint("`icefield cluster upgrade` replaces its binary; docs/install.md shows how to uninstall"));
        }
        let name = match (&self.name, known.first()) {
            (Some(name), _) => name.clone(),
            (None, known) => Name::new(known.map_or(&survey.host_name, |name| name)).map_err(|error| {
                CommandError::caused_by("the hostname is not a valid node name", &error)
                    .hint("choose a name with --name")
            })?,
        };
        if let Some(other) = known.iter().find(|known| **known != name.as_str()) {
            return Err(CommandError::new(format!("{place} is already named {other} and cannot be renamed"))
                .hint("omit --name"));
        }
        let is_foreign_node = survey.node.is_some() && !self.belongs_to_cluster(cluster, survey, &name)?;
        let retires_server = self.has_foreign_server(cluster, survey, &name)?;
        if (is_foreign_node || retires_server) && !self.rejoin {
            let role = if is_foreign_node { "node" } else { "server" };
            return Err(CommandError::new(format!(
                "{place} is a {role} of another cluster, or was removed from this one"
            ))
            .hint(
                "--rejoin lets it join this cluster, and keeps its data; docs/install.md shows how to remove the data",
            ));
        }
        let server = self.runs_server(survey.server.is_some() && !retires_server)?;
        let address = self.address(survey, place)?;
        let has_expired = survey.node_expiry.is_some_and(|expiry| expiry <= connect::now());
        // A token does not tell whether the node was removed.
        let rejoin_token = if self.rejoin && !self.no_agent { self.token()? } else { None };
        if rejoin_token.as_ref().is_some_and(|token| Some(token.id()) == survey.node_token) {
            return Err(CommandError::new(format!("{name} has already used this join token"))
                .hint(format!("create a new one with `icefield auth join-token create --node {name}`")));
        }
        let program = program_or_own(self.program.as_deref(), "--program")?;
        Ok(Installation {
            name,
            address,
            server,
            git: self.git || self.hosting.domain.is_some() || self.restore.is_some() && !survey.is_nixos,
            packages: Vec::new(),
            is_nixos: survey.is_nixos,
            agent: !self.no_agent,
            rejoins: !self.no_agent
                && survey.node.is_some()
                && (is_foreign_node || has_expired || rejoin_token.is_some()),
            retires_server,
            servers: self.servers(cluster, address)?,
            program,
            restore: self.backup_source(survey, place)?,
        })
    }

    /// Returns true if APT is to install the missing packages. Otherwise it rejects a machine that must not do without them.
    fn installs_packages(
        &self,
        installation: &Installation,
        survey: &HostFacts,
        place: &str,
    ) -> Result<bool, CommandError> {
        if survey.has_apt && !self.no_packages && !survey.is_nixos {
            return Ok(true);
        }
        let is_essential = |package: &String| match package.as_str() {
            "restic" if self.restore.is_some() => true,
            // Nothing else would protect the replicas' ports.
            "nftables" if is_public(installation.address) && !survey.is_nixos => true,
            _ => self.hosting.domain.is_some() && package != "keepalived" && !self.no_packages,
        };
        let missing = installation.missing_packages(survey);
        let essential: Vec<String> = missing.iter().filter(|package| is_essential(package)).cloned().collect();
        let refusal = |packages: &[String]| {
            CommandError::new(format!("{place} lacks these packages, by their names in Debian: {}", packages.join(" ")))
        };
        if !missing.is_empty() && !survey.is_nixos && !self.no_packages {
            return Err(refusal(&missing)
                .cause("it has no APT to install them")
                .hint("install them, or pass --no-packages to do without the features that need them"));
        }
        if !essential.is_empty() {
            return Err(refusal(&essential).hint("install them, and repeat this command"));
        }
        Ok(false)
    }

    /// Returns the backup of `--restore`, and rejects a machine that cannot restore it.
    fn backup_source(&self, survey: &HostFacts, place: &str) -> Result<Option<BackupSource>, CommandError> {
        let Some((target, key)) = self.restore.clone().zip(self.recovery_key.as_ref()) else { return Ok(None) };
        if (survey.server.is_some() || survey.server_has_state) && !survey.server_was_restored {
            return Err(CommandError::new(format!("{place} already has a server"))
                .hint("restore on a new machine; docs/operations.md shows how to restore the servers in place"));
        }
        let credential = |name| Some((name, variable(name)?.into_encoded_bytes().into()));
        Ok(Some(BackupSource {
            target,
            snapshot: self.snapshot.clone(),
            recovery_key: recovery_key::read(key)?.reveal().as_bytes().to_vec().into(),
            credentials: S3_VARIABLES.into_iter().filter_map(credential).collect(),
        }))
    }

    /// Returns true if the machine is to run a server, and rejects options that do not fit that.
    fn runs_server(&self, has_server: bool) -> Result<bool, CommandError> {
        // An existing server shares the binary, so its unit is updated too.
        let server = self.new_cluster || self.as_server || has_server;
        if self.no_agent && !server {
            return Err(
                CommandError::new("--no-agent leaves nothing to install").hint("add --as-server or --new-cluster")
            );
        }
        if self.git && !server {
            return Err(CommandError::new("a git endpoint requires a server on the same machine")
                .hint("add --as-server or --new-cluster"));
        }
        if self.token.is_some() && server && !has_server && !self.no_agent {
            return Err(CommandError::new("one join token cannot join a machine as both a server and a node")
                .hint("install the server with --no-agent first, then the node with another token"));
        }
        Ok(server)
    }

    /// Returns true if the machine has a server that was removed, or that belongs to the cluster from before a restore.
    fn has_foreign_server(&self, cluster: &ClusterArgs, survey: &HostFacts, name: &Name) -> Result<bool, CommandError> {
        if self.new_cluster || survey.server.is_none() || !survey.server_has_state {
            return Ok(false);
        }
        // A join token gives no list of the members.
        if let Some(token) = self.token()? {
            return Ok(survey.server_was_removed || !trusts(survey.server_bundle.as_ref(), &token));
        }
        let members = connect::runtime()?.block_on(connect::require(cluster)?.members())?;
        Ok(!members.servers.iter().any(|server| server.name == name.as_str()))
    }

    /// Chooses the address of the machine's server and node.
    fn address(&self, survey: &HostFacts, place: &str) -> Result<IpAddr, CommandError> {
        let dialled = place.parse().ok().filter(|address| survey.addresses.contains(address));
        let is_hosting = self.hosting.domain.is_some();
        let mut preferred = self.address.or(survey.server_address);
        if is_hosting && preferred.is_none() {
            // Pushes come from the internet, and only a node with a public address gets a firewall.
            let public = survey.addresses.iter().copied().find(|address| address.is_ipv4() && is_public(*address));
            preferred = dialled.filter(|address| is_public(*address)).or(public);
        }
        preferred.or_else(|| survey.address()).or(dialled).ok_or_else(|| {
            if survey.addresses.is_empty() {
                return CommandError::new(format!("cannot find an address of {place}"))
                    .hint("install iproute2 there, or pass the address with --address");
            }
            let all = survey.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            CommandError::new(format!("cannot determine which address to advertise for {place}; candidates: {all}"))
                .hint("choose one with --address")
        })
    }

    /// Returns false if the machine is already a node of a different cluster.
    fn belongs_to_cluster(&self, cluster: &ClusterArgs, survey: &HostFacts, name: &Name) -> Result<bool, CommandError> {
        if self.new_cluster {
            return Ok(survey.server.is_some());
        }
        if let Some(token) = self.token()? {
            return Ok(trusts(survey.node_bundle.as_ref(), &token));
        }
        let status = connect::runtime()?.block_on(connect::require(cluster)?.status(None, connect::NO_WAIT))?;
        Ok(status.nodes.iter().any(|node| node.name == *name && node.enrolled))
    }

    /// Returns the URLs of the servers of the machine's cluster.
    fn servers(&self, cluster: &ClusterArgs, address: IpAddr) -> Result<Vec<String>, CommandError> {
        let urls = if self.new_cluster {
            vec![format!("https://{}", SocketAddr::new(address, SERVER_PORT))]
        } else if self.token.is_some() {
            connect::server_urls(&cluster.server)?
        } else {
            let client = connect::find(cluster)?.ok_or_else(|| {
                CommandError::new("not logged in to a cluster").hint(
                    "run `icefield login URL`, use --on from a machine that is logged in, or create a cluster with --new-cluster",
                )
            })?;
            connect::runtime()?.block_on(server_urls(&client))?
        };
        // The URLs become arguments in a systemd unit.
        let is_word = |url: &String| {
            url.starts_with("https://") && url.bytes().all(|b| b.is_ascii_alphanumeric() || b":/.-_[]".contains(&b))
        };
        match !urls.is_empty() && urls.iter().all(is_word) {
            true => Ok(urls),
            false => Err(CommandError::new("no server specified")
                .hint("pass a server URL, such as --server https://10.0.0.1:7700")),
        }
    }

    /// Returns the token of `--token`.
    fn token(&self) -> Result<Option<JoinToken>, CommandError> {
        self.token.as_deref().map(parse).transpose()
    }

    fn join_token(&self, cluster: &ClusterArgs, holder: TokenHolder) -> Result<JoinToken, CommandError> {
        match self.token()? {
            Some(token) => Ok(token),
            None => connect::runtime()?.block_on(create_token(&connect::require(cluster)?, holder, TOKEN_TTL)),
        }
    }
}

/// Reports whether a node can run the containers and virtual machines that it has the programs for.
fn check_drivers(shell: &Shell, Installation { name, agent, .. }: &Installation) -> Result<(), CommandError> {
    if !agent {
        return Ok(());
    }
    let info = Installation::check_drivers(shell)
        .map_err(|error| CommandError::caused_by(format!("cannot check the drivers of {name}"), &error))?;
    let causes: Vec<String> = info.failed_drivers().map(|(driver, cause)| format!("{driver}: {cause}")).collect();
    if !causes.is_empty() {
        let error = CommandError::new(format!("{name} has joined, but fails to run a test workload"));
        let error = causes.into_iter().fold(error, CommandError::cause);
        return Err(error.hint("repair it, and repeat this command"));
    }
    let drivers: Vec<&str> = info.driver_checks.keys().map(|driver| driver.as_str()).collect();
    if drivers.is_empty() {
        return Ok(());
    }
    output::line(&format!(
        "{} {name} has run a test workload with each driver: {}",
        style("✓").green(),
        drivers.join(", ")
    ))
}

/// Returns true if `bundle` has the CA that `token` names.
fn trusts(bundle: Option<&Bundle>, token: &JoinToken) -> bool {
    bundle.is_some_and(|bundle| bundle.contains(token.authority()))
}

/// Creates the token for the node of a new cluster's first machine. That happens there, because its address may be private.
fn first_node_token(shell: &Shell, installation: &Installation) -> Result<JoinToken, CommandError> {
    let url = &installation.servers[0];
    // A new server writes the admin's token a moment before it accepts it.
    let script = format!(
        "create() {{ ICEFIELD_TOKEN=$(cat {SERVER_DATA}/admin-token) icefield --server {url} auth join-token create --ttl {TOKEN_TTL}; }}
        for _ in 1 2 3 4 5; do create 2>/dev/null && exit; sleep 1; done; create"
    );
    parse(&shell.run(&script).map_err(|error| CommandError::caused_by("cannot create a join token", &error))?)
}

/// Logs in with the first admin's token, and deletes it from the machine.
fn take_admin_token(shell: &Shell, installation: &Installation, cluster: &ClusterArgs) -> Result<(), CommandError> {
    let file = format!("{SERVER_DATA}/admin-token");
    let token = shell.run(&format!("[ ! -e {file} ] || cat {file}"))?;
    if token.is_empty() {
        return Ok(());
    }
    // A small machine is busy just now, with the start of its agent.
    let attempt = || log_in(installation.servers.clone(), &token, cluster.context_name());
    if let Err(error) = attempt().or_else(|_| attempt()) {
        output::print_to_stderr(&error.text());
        let server = SocketAddr::new(installation.address, SERVER_PORT);
        return output::line(&format!(
            "{server} cannot be reached from here. Log in through a tunnel, with the token in {file} there:\n  \
             ssh -N -L {SERVER_PORT}:{server} USER@HOST &\n  icefield login https://127.0.0.1:{SERVER_PORT}"
        ));
    }
    Ok(shell.run(&format!("rm {file}")).map(drop)?)
}

fn parse(token: &str) -> Result<JoinToken, CommandError> {
    token.parse().map_err(|error| CommandError::caused_by("invalid join token", &error))
}
