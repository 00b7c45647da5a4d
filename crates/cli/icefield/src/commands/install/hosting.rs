//! `icefield install --domain`, which gives a new cluster a shared gateway and a user who may push.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use console::Term;
use icefield_api::operations::SetSshKeys;
use icefield_api::{Role, SshKey, SshKeys, UserTokenRequest, Validity};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_command::rollout::RolloutScope;
use icefield_compose::starlark::quote;
use icefield_fleet::ssh_keys::{read_ssh_keys, unrestricted_keys};
use icefield_provision::install::{GIT_PORT, HostFacts, Installation, Shell};
use icefield_spec::{ClusterNetwork, Name, Spec, is_public};

use crate::commands::apply::follow;
use crate::commands::auth::token::new_token;
use crate::commands::import;
use crate::compose::Prerequisites;
use crate::contexts::Contexts;
use crate::render::LiveText;
use crate::source::Source;
use crate::{connect, output};

/// The user who gets the operator's SSH keys.
pub(crate) const DEPLOYER: &str = "deployer";
/// The fleet's file. It is not `icefield.star`, because the working directory may be an application's.
const FLEET_FILE: &str = "fleet.star";
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(120);
const HEADING: &str = "Hosting applications";

/// The options that make a new cluster ready for `git push`.
#[derive(Debug, Clone, Args)]
pub(super) struct HostingArgs {
    /// Serve pushed applications at `https://NAME.DOMAIN`. This installs a git endpoint and a gateway, and writes
    /// fleet.star. The DNS record `*.DOMAIN` must point at the machine
    #[arg(long, requires_all = ["new_cluster", "email"], conflicts_with_all = ["restore", "no_agent"], help_heading = HEADING)]
    pub(super) domain: Option<String>,
    /// The contact address for Let's Encrypt, whose terms of service you thereby accept
    #[arg(long, requires = "domain", help_heading = HEADING)]
    email: Option<String>,
    /// Order certificates from this ACME directory instead. The machine must trust its HTTPS certificate
    #[arg(long, value_name = "URL", env = "ICEFIELD_ACME_DIRECTORY", help_heading = HEADING)]
    acme_directory: Option<String>,
    /// Let the public keys in this file push; may be repeated [default: your authorized keys on the machine]
    #[arg(long, value_name = "FILE", requires = "domain", help_heading = HEADING)]
    ssh_key: Vec<PathBuf>,
}

/// The validated setup of a cluster for pushes.
pub(super) struct Hosting {
    domain: String,
    /// The declaration of the gateway in `file`.
    gateway: String,
    /// The text of the fleet's file, which evaluates to `fleet`.
    file: String,
    fleet: Spec,
    keys: BTreeSet<SshKey>,
    /// True if `keys` come from `--ssh-key`, and so replace those of an earlier run.
    replaces_keys: bool,
}

impl HostingArgs {
    /// Validates the options, and changes nothing. Returns `None` without `--domain`.
    pub(super) fn plan(&self, shell: &Shell, facts: &HostFacts, node: &Name) -> Result<Option<Hosting>, CommandError> {
        let Some((domain, email)) = self.domain.as_ref().zip(self.email.as_ref()) else { return Ok(None) };
        let domain = domain.trim_start_matches("*.").trim_end_matches('.').to_ascii_lowercase();
        let mut acme = quote(email);
        if let Some(directory) = &self.acme_directory {
            let _ = write!(acme, ", directory = {}", quote(directory));
        }
        let gateway = gateway_on(node, &domain, &acme);
        let file = format!(
            "# After a change, run `icefield apply {FLEET_FILE}`. Pushed applications keep running.\n\
             cluster(\"main\")\nnode(\"{node}\")\n\
             # Each node in `on` gets the TLS keys of all sites.\n{gateway}\n{}",
            network_for(&facts.addresses)
        );
        let evaluated = Source::generated(&std::env::current_dir()?, file.clone()).evaluate()?.map_err(|errors| {
            output::print_to_stderr(&format!("{}\n", errors.text.trim_end()));
            CommandError::new("invalid --domain, --email or --acme-directory")
                .hint("for example: --domain apps.example.com --email ops@example.com")
        })?;
        let keys = self.keys(shell)?;
        let replaces_keys = !self.ssh_key.is_empty();
        let hosting = Hosting { domain, gateway, file, fleet: evaluated.spec, keys, replaces_keys };
        if facts.server.is_none() {
            hosting.is_file_written()?;
        }
        Ok(Some(hosting))
    }

    fn keys(&self, shell: &Shell) -> Result<BTreeSet<SshKey>, CommandError> {
        const AUTHORIZED_KEYS: &str =
            r#"cat "$(getent passwd "${SUDO_USER:-root}" | cut -d: -f6)/.ssh/authorized_keys" 2>/dev/null || true"#;
        let keys = if self.ssh_key.is_empty() {
            unrestricted_keys(&shell.run(AUTHORIZED_KEYS)?)
        } else {
            read_ssh_keys(&self.ssh_key)?
        };
        if keys.is_empty() {
            return Err(CommandError::new(
                "nobody could push: the machine's ~/.ssh/authorized_keys has no key without options",
            )
            .hint("pass your public key with --ssh-key FILE"));
        }
        Ok(keys)
    }
}

/// Returns the declaration of the shared gateway, with these arguments of `acme()`. It names its node, because every node with a replica
/// gets the TLS keys.
fn gateway_on(node: &Name, domain: &str, acme: &str) -> String {
    format!("gateway(\"public\", on = {{\"node\": [\"{node}\"]}}, domain = {}, tls = acme({acme}))", quote(domain))
}

/// Returns the line that moves the cluster network out of the way of a machine with these addresses; empty if the default will do.
fn network_for(addresses: &[IpAddr]) -> &'static str {
    let default = ipnet::IpNet::from(ClusterNetwork::default().range);
    match addresses.iter().any(|address| default.contains(address)) {
        true => "network(range = \"172.24.0.0/14\")  # The machine's own network is in the default range.\n",
        false => "",
    }
}

impl Hosting {
    /// Returns the lines for the installation's plan. `is_repeated` is true if the cluster exists already.
    pub(super) fn describe(&self, is_repeated: bool) -> [String; 2] {
        let fleet = if is_repeated { "keep the applied fleet; if there is none, write" } else { "write" };
        let unless = if is_repeated && !self.replaces_keys { ", unless that user exists" } else { "" };
        let keys = crate::render::count(self.keys.len() as u64, "SSH key");
        [
            format!("{fleet} and apply {FLEET_FILE}, with a gateway for *.{} on ports 80 and 443", self.domain),
            format!("let {keys} push to every namespace, as the user {DEPLOYER}{unless}"),
        ]
    }

    /// Sets up the installed cluster, and prints the git remote. Keeps what an earlier run or an operator has set up.
    pub(super) fn establish(&self, installation: &Installation, facts: &HostFacts) -> Result<(), CommandError> {
        let contexts = Contexts::load()?;
        let login = contexts.for_servers(&installation.servers).ok_or_else(|| {
            CommandError::new("cannot set up the gateway without a login to the new cluster")
                .hint("log in and repeat this command, or run it on the machine without --on")
        })?;
        let client = login.client();
        connect::runtime()?.block_on(async {
            self.start_gateway(&client).await?;
            self.authorize_keys(&client).await
        })?;
        let endpoint = self.git_endpoint(installation.address, facts)?;
        output::line(&format!(
            "{} ready. To deploy a repository at https://app.{}, run this in it:\n  \
             git remote add icefield ssh://git@{endpoint}/app\n  git push icefield HEAD:main",
            style("✓").green(),
            self.domain
        ))
    }

    /// Returns true if the fleet's file exists, and fails if it has other contents.
    fn is_file_written(&self) -> Result<bool, CommandError> {
        if fs::symlink_metadata(FLEET_FILE).is_err() {
            return Ok(false);
        }
        if fs::read_to_string(FLEET_FILE).is_ok_and(|text| text == self.file) {
            return Ok(true);
        }
        Err(CommandError::new(format!("{FLEET_FILE} already exists")).hint("move it, or run this in another directory"))
    }

    async fn start_gateway(&self, client: &Client) -> Result<(), CommandError> {
        if client.spec().await?.is_none() {
            if !self.is_file_written()? {
                import::write(Some(Path::new(FLEET_FILE)), &self.file)?;
            }
            Prerequisites { fleet: Some(self.fleet.clone()), ..Prerequisites::default() }.establish(client).await?;
        }
        let applied = icefield_command::client::applied_spec(client).await?;
        let shared = applied.gateways().find(|(_, gateway)| gateway.domain.as_deref() == Some(self.domain.as_str()));
        let Some((name, _)) = shared else {
            return Err(CommandError::new(format!(
                "the cluster has a fleet already, without a gateway for {}",
                self.domain
            ))
            .hint(format!("apply its file with this line, and repeat this command: {}", self.gateway)));
        };
        let scope = RolloutScope { only: std::slice::from_ref(name), ..RolloutScope::default() };
        let mut live = LiveText::new(Term::stderr());
        follow(client, &applied.revision(), scope, GATEWAY_TIMEOUT, &mut live)
            .await
            .map(drop)
            .map_err(|error| error.hint("stop any other web server on ports 80 and 443, and repeat this command"))
    }

    async fn authorize_keys(&self, client: &Client) -> Result<(), CommandError> {
        let name = Name::new(DEPLOYER).map_err(std::io::Error::other)?;
        if client.tokens().await?.tokens.iter().any(|user| user.name == name) {
            if self.replaces_keys {
                client.call(SetSshKeys, [&name], &SshKeys { keys: self.keys.clone() }).await?;
            }
            return Ok(());
        }
        // The keys are the only credential. Nobody learns the token, so it need not expire.
        let (_, token) = new_token(client).await?;
        let request = UserTokenRequest {
            name,
            token,
            role: Role::Deployer,
            namespaces: BTreeSet::new(),
            ttl: Some(Validity::Forever),
            ssh_keys: self.keys.clone(),
        };
        client.create_token(&request).await?;
        Ok(())
    }

    /// Returns the host and port of the git endpoint at `address`, and warns if the wildcard record is missing or wrong.
    fn git_endpoint(&self, address: IpAddr, facts: &HostFacts) -> Result<String, CommandError> {
        let named = format!("git.{}:{GIT_PORT}", self.domain);
        let resolved: Vec<IpAddr> = named.to_socket_addrs().into_iter().flatten().map(|found| found.ip()).collect();
        let is_own = resolved.iter().any(|found| facts.addresses.contains(found));
        // Behind a cloud's NAT, the machine does not know its public address.
        let is_translated = !is_own && !resolved.is_empty() && !is_public(address);
        if resolved.contains(&address) || is_translated {
            return Ok(named);
        }
        if !is_own {
            output::line(&format!(
                "{} *.{} does not resolve to this machine; certificates and URLs need that DNS record",
                style("!").yellow(),
                self.domain
            ))?;
        }
        Ok(SocketAddr::new(address, GIT_PORT).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_joins_later_runs_no_gateway() {
        let gateway = gateway_on(&Name::new("first").unwrap(), "apps.test", "'ops@apps.test'");
        let file = format!("cluster('main')\nnode('first')\nnode('second')\n{gateway}\n");
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FLEET_FILE), file).unwrap();
        let loader = icefield_lang::DirectoryLoader::new(directory.path(), 1 << 10);
        let evaluation = icefield_lang::evaluate(FLEET_FILE, &loader, &Default::default(), &Default::default());
        let spec = evaluation.spec.unwrap_or_else(|| panic!("{:?}", evaluation.diagnostics));
        let selector = &spec.services["public"].rules.require["node"];
        assert_eq!(["first", "second"].map(|node| selector.admits(Some(node))), [true, false]);
    }

    #[test]
    fn a_machine_in_the_default_range_of_the_cluster_network_gets_another() {
        assert!(network_for(&["10.77.1.2".parse().unwrap()]).starts_with("network(range"));
        assert_eq!(network_for(&["10.0.0.2".parse().unwrap(), "2001:db8::1".parse().unwrap()]), "");
    }
}
