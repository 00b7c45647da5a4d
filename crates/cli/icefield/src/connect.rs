//! Finds the target cluster and creates clients for it.

use std::fmt;
use std::path::Path;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use icefield_api::{Stale, is_local_url};
use icefield_client::{Client, Http, HttpOptions};
use icefield_command::CommandError;
pub use icefield_command::client::{Connector, NO_WAIT, checked, is_dev_cluster, public_http};
use icefield_command::environment::variable;
pub use icefield_command::environment::{ca_bundle_path, now, runtime};
use icefield_command::paint::style;
#[cfg(feature = "linux")]
use icefield_dev_cluster::{Registry, Running};
use icefield_pki::{Fingerprint, LocalToken, UserToken, joining_config};
use icefield_spec::Timestamp;

use crate::args::{ClusterArgs, StaleArgs};
#[cfg(feature = "linux")]
use crate::contexts::DEV_CONTEXT;
use crate::contexts::{Contexts, Login};
use crate::{output, render};

/// The HTTP settings for users. Each request gets its own connection, because `icefield logs` reads several streams in turn: on a shared
/// connection, the stalled ones would exhaust the flow-control window.
pub(crate) const USER_HTTP: HttpOptions = HttpOptions {
    connect: Duration::from_secs(2),
    idle: Duration::from_secs(15),
    separate_connections: true,
    redirects: false,
    certificates: false,
};

/// The cluster that a command talks to.
pub(crate) enum Target {
    /// The servers that `--server` names.
    Servers(Vec<String>),
    /// A cluster that the user is logged in to.
    Context(Box<Login>),
    /// A cluster that `icefield dev` runs.
    #[cfg(feature = "linux")]
    Dev(Running),
}

impl Target {
    /// Returns the cluster that the options name; else the dev cluster of the working directory; else the current context; else the
    /// only dev cluster. `None` if there is none.
    ///
    /// # Errors
    /// Among others: the dev cluster of the working directory has stopped, and the command would go to a real cluster instead.
    pub(crate) fn select(cluster: &ClusterArgs) -> Result<Option<Self>, CommandError> {
        // The option counts before ICEFIELD_SERVER, and that before ICEFIELD_CONTEXT.
        if cluster.context.is_none() && !cluster.server.is_empty() {
            return Ok(Some(Self::Servers(server_urls(&cluster.server)?)));
        }
        #[cfg(feature = "linux")]
        let registry = Registry::open()?.preferring(cluster.source.as_deref());
        let contexts = Contexts::load()?;
        let of_login = |login: &Login| Self::Context(Box::new(login.clone()));
        match cluster.context_name().as_deref() {
            #[cfg(feature = "linux")]
            Some(DEV_CONTEXT) => return Ok(Some(Self::Dev(registry.require(None)?))),
            Some(name) => return Ok(Some(of_login(contexts.require(name)?))),
            None => {}
        }
        #[cfg(feature = "linux")]
        {
            let is_selected = registry.is_selected();
            if (is_selected || contexts.current().is_none())
                && let Some(running) = registry.find(None)?
            {
                return Ok(Some(Self::Dev(running)));
            }
            if is_selected && let Some(Login { name, .. }) = contexts.current() {
                return Err(CommandError::new("the dev cluster of this project is not running")
                    .hint("start it with `icefield dev`")
                    .hint(format!(
                        "for the cluster {name}, add `--context {name}`, or run `icefield context use {name}`"
                    )));
            }
        }
        Ok(contexts.current().map(of_login))
    }

    /// Returns the cluster like [`Self::select`], or an error if there is none.
    pub(crate) fn require(cluster: &ClusterArgs) -> Result<Self, CommandError> {
        if let Some(target) = Self::select(cluster)? {
            return Ok(target);
        }
        if let Some(Login { name, .. }) = Contexts::load()?.logins.first() {
            return Err(CommandError::new("no context is selected")
                .hint(format!("select one with `icefield context use {name}`; `icefield context list` shows all")));
        }
        if !cfg!(feature = "linux") {
            return Err(CommandError::new("you are not logged in to a cluster")
                .hint("use `icefield login URL`, or --server URL with ICEFIELD_TOKEN"));
        }
        Err(CommandError::new("no cluster is running locally, and you are not logged in to one").hint(
            "start one with `icefield dev FILE`; for a remote cluster, use `icefield login URL`, or --server URL with ICEFIELD_TOKEN",
        ))
    }

    /// Returns the name of the context; `None` for `--server`.
    pub(crate) fn context(&self) -> Option<&str> {
        match self {
            Self::Servers(_) => None,
            Self::Context(login) => Some(&login.name),
            #[cfg(feature = "linux")]
            Self::Dev(_) => Some(DEV_CONTEXT),
        }
    }

    /// Returns a client that names the cluster on stderr before its first write.
    pub(crate) fn client(&self) -> Result<Client, CommandError> {
        TARGET.get_or_init(|| self.to_string());
        let client = match self {
            Self::Servers(urls) => client_for(urls.clone())?,
            Self::Context(login) => login.client(),
            #[cfg(feature = "linux")]
            Self::Dev(running) => running.client(),
        };
        Ok(client.before_write(announce_target))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Servers(urls) => write!(formatter, "cluster at {}", urls.join(", ")),
            Self::Context(login) => {
                write!(formatter, "cluster {} at {}", login.name, login.servers.first().map_or("", |url| url))
            }
            #[cfg(feature = "linux")]
            Self::Dev(running) => write!(formatter, "dev cluster of {}", running.file.display()),
        }
    }
}

/// The description of the cluster that this process talks to.
static TARGET: OnceLock<String> = OnceLock::new();

/// Names the command's cluster on stderr, once, and only if the command has one.
pub(crate) fn announce_target() {
    static ANNOUNCED: Once = Once::new();
    if let Some(target) = TARGET.get() {
        ANNOUNCED.call_once(|| output::print_to_stderr(&format!("{} {target}\n", style("→").cyan().for_stderr())));
    }
}

/// Returns a client of the cluster that the options, the working directory or the current context select; `None` if there is none.
pub fn find(cluster: &ClusterArgs) -> Result<Option<Client>, CommandError> {
    Target::select(cluster)?.map(|target| target.client()).transpose()
}

/// True if the selected cluster is one that `icefield dev` runs from `file`.
#[cfg(feature = "linux")]
pub(crate) fn is_dev_source(cluster: &ClusterArgs, file: &Path) -> Result<bool, CommandError> {
    let client = require(cluster)?;
    if !is_dev_cluster(&client) {
        return Ok(false);
    }
    let servers = client.servers();
    Ok(Registry::open()?
        .running()
        .iter()
        .any(|running| running.file == file && running.urls().iter().any(|url| servers.contains(url))))
}

#[cfg(not(feature = "linux"))]
pub(crate) const fn is_dev_source(_: &ClusterArgs, _: &Path) -> Result<bool, CommandError> {
    Ok(false)
}

impl Connector for ClusterArgs {
    fn connect(&self) -> Result<Option<Client>, CommandError> {
        find(self)
    }
}

/// Returns the client that [`find`] returns, or an error if there is none.
pub fn require(cluster: &ClusterArgs) -> Result<Client, CommandError> {
    Target::require(cluster)?.client()
}

/// Warns on stderr if a response may be out of date.
pub(crate) fn warn_if_stale(stale: Option<&Stale>) {
    if let Some(stale) = stale {
        output::print_to_stderr(&render::stale(stale, now()));
    }
}

/// Warns on stderr that the user's token expires soon.
pub(crate) fn warn_token_expiry(ends: Timestamp) {
    output::print_to_stderr(&render::token_expiry_warning(ends, now()));
}

/// Returns a client for a command that only reads, and that may accept a stale response.
pub(crate) fn require_for_read(cluster: &ClusterArgs, stale: StaleArgs) -> Result<Client, CommandError> {
    Ok(require(cluster)?.stale(stale.stale))
}

/// Returns a client of the servers with these URLs. Its token is that of a dev cluster, the one in `ICEFIELD_TOKEN`, or that of
/// a login.
fn client_for(urls: Vec<String>) -> Result<Client, CommandError> {
    if urls.iter().all(|url| url.starts_with("http://")) {
        return Ok(match local_token(&urls)? {
            Some(token) => Client::local(&token, urls),
            // The server rejects the requests and says why.
            None => Client::new(urls),
        });
    }
    if let Some(token) = variable("ICEFIELD_TOKEN") {
        return Ok(pinned(urls, &read_token(&token.to_string_lossy())?));
    }
    match Contexts::load()?.for_servers(&urls) {
        Some(login) => Ok(login.client_for_servers(urls)),
        None => {
            Err(CommandError::new("no token for this cluster")
                .hint("log in (icefield login URL), or set ICEFIELD_TOKEN"))
        }
    }
}

/// Returns a client that trusts only the CA pinned in the token.
pub(crate) fn pinned(urls: Vec<String>, token: &UserToken) -> Client {
    anonymous(urls, token.authority()).with_token(&token.reveal()).on_token_expiry(warn_token_expiry)
}

/// Returns a client without a token that trusts only the CA with this fingerprint.
pub(crate) fn anonymous(urls: Vec<String>, ca: Fingerprint) -> Client {
    Client::over(Http::new(USER_HTTP, Some(joining_config(ca))), urls).avoiding_removed_servers(ca)
}

/// Parses a user's token.
pub(crate) fn read_token(text: &str) -> Result<UserToken, CommandError> {
    text.parse().map_err(|error: icefield_pki::InvalidToken| {
        CommandError::new(error.to_string()).hint("create one with `icefield auth token create NAME --role ROLE`")
    })
}

/// Returns the token of a plain HTTP cluster: that of this user's dev cluster if it has one of these URLs, else the one in
/// `ICEFIELD_TOKEN`; `None` if there is neither.
#[cfg_attr(not(feature = "linux"), expect(unused_variables, reason = "a client has no dev clusters"))]
pub(crate) fn local_token(urls: &[String]) -> Result<Option<LocalToken>, CommandError> {
    #[cfg(feature = "linux")]
    for running in Registry::open()?.running() {
        if urls.iter().any(|url| running.urls().contains(&url.replace("//localhost:", "//127.0.0.1:"))) {
            return Ok(running.token());
        }
    }
    let Some(text) = variable("ICEFIELD_TOKEN") else { return Ok(None) };
    text.to_string_lossy().parse().map(Some).map_err(|_| {
        CommandError::new("the token in ICEFIELD_TOKEN is not for a plain HTTP cluster")
            .hint("use https:// server URLs; the token is not sent without TLS")
    })
}

/// Reads the token of a plain HTTP cluster from a file.
pub(crate) fn read_local_token(path: &Path) -> Result<LocalToken, CommandError> {
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot read a token from {}", path.display()), error)
    };
    let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
    text.parse().map_err(|error: icefield_pki::InvalidToken| failed(&error))
}

/// Checks the URLs of a cluster's servers. Plain HTTP is only for clusters on this machine: on a network, anybody in between
/// could read and change the traffic.
pub(crate) fn server_urls(urls: &[String]) -> Result<Vec<String>, CommandError> {
    let urls = urls.iter().map(|url| checked(url)).collect::<Result<Vec<_>, _>>()?;
    let plain: Vec<&String> = urls.iter().filter(|url| url.starts_with("http://")).collect();
    if let Some(url) = plain.iter().find(|url| !is_local_url(url)) {
        let secure = url.replacen("http://", "https://", 1);
        return Err(CommandError::new(format!("{url} is plain HTTP, which is only for clusters on this machine"))
            .hint(format!("use {secure}")));
    }
    if !plain.is_empty() && plain.len() < urls.len() {
        return Err(
            CommandError::new("the server URLs mix https:// and http://").hint("use the same scheme for all servers")
        );
    }
    Ok(urls)
}
