//! The user's logins. Each has a name, as a context of kubectl or Docker has.

use std::path::PathBuf;
use std::{fs, io};

use icefield_api::{KnownServer, TrustResponse};
use icefield_client::{Client, Keyring, KeyringContent};
use icefield_command::CommandError;
use icefield_command::environment::variable;
use icefield_fs::write_private;
use icefield_pki::{Bundle, ExpectedPeer, Fingerprint, PeerPolicy, Revocations};
use serde::{Deserialize, Serialize};

use crate::connect;

/// The name of the context that stands for a dev cluster. No login can have it.
pub(crate) const DEV_CONTEXT: &str = "dev";

/// The content of `contexts.json`, which only the user can read.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// The context that commands use by default. After a logout there is none, so that no other cluster takes its place unasked.
    pub(crate) current: Option<String>,
    pub(crate) logins: Vec<Login>,
}

/// A login to a cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Login {
    /// The name of the context.
    pub(crate) name: String,
    /// The URLs that the user has named, and those of the cluster's servers at the time of the login.
    pub(crate) servers: Vec<String>,
    /// The servers, as the cluster last reported them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    known: Vec<KnownServer>,
    /// The CAs that the cluster trusts.
    bundle: Bundle,
    /// The revoked certificates, to be rejected although the cluster's CA has issued them.
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    revoked: Revocations,
    /// The user's token.
    pub(crate) token: String,
}

impl Contexts {
    /// Returns the file's path: in `$ICEFIELD_HOME`, else in `$XDG_CONFIG_HOME/icefield`, else in `~/.config/icefield`.
    pub(crate) fn path() -> Result<PathBuf, CommandError> {
        let directory = |name: &str| variable(name).map(PathBuf::from);
        let directory = directory("ICEFIELD_HOME")
            .or_else(|| directory("XDG_CONFIG_HOME").map(|config| config.join("icefield")))
            .or_else(|| directory("HOME").map(|home| home.join(".config/icefield")));
        let directory = directory.ok_or_else(|| {
            CommandError::new("neither ICEFIELD_HOME nor HOME is set").hint("set ICEFIELD_HOME to a directory")
        })?;
        Ok(directory.join("contexts.json"))
    }

    /// Reads the file. There are no contexts if it does not exist.
    pub(crate) fn load() -> Result<Self, CommandError> {
        let path = Self::path()?;
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(CommandError::caused_by(format!("cannot read {}", path.display()), &error)),
        };
        serde_json::from_slice(&text).map_err(|error| {
            CommandError::caused_by(format!("{} is corrupt", path.display()), &error)
                .hint("remove it and log in again: icefield login URL")
        })
    }

    /// Changes the file, unless `change` fails.
    pub(crate) fn update<T>(change: impl FnOnce(&mut Self) -> Result<T, CommandError>) -> Result<T, CommandError> {
        let path = Self::path()?;
        let failed =
            |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot write {}", path.display()), error);
        let directory = path.parent().unwrap_or(&path);
        // Any command may learn of new servers and save them, also two at once.
        let lock = fs::create_dir_all(directory).and_then(|()| fs::File::open(directory));
        let _lock = lock.and_then(|lock| lock.lock().map(|()| lock)).map_err(|error| failed(&error))?;
        let mut contexts = Self::load()?;
        let result = change(&mut contexts)?;
        let text = serde_json::to_vec_pretty(&contexts).map_err(|error| failed(&error))?;
        write_private(&path, &text).map_err(|error| failed(&error))?;
        Ok(result)
    }

    /// Returns the login with this name, if there is one.
    pub(crate) fn get(&self, name: &str) -> Option<&Login> {
        self.logins.iter().find(|login| login.name == name)
    }

    /// Returns the login with this name, or an error that lists the others.
    pub(crate) fn require(&self, name: &str) -> Result<&Login, CommandError> {
        self.get(name).ok_or_else(|| {
            let hint = match self.names() {
                names if names.is_empty() => format!("create it with `icefield login URL --context {name}`"),
                names => format!("the contexts are: {names}"),
            };
            CommandError::new(format!("context {name} not found")).hint(hint)
        })
    }

    /// Returns the names of the logins, separated by commas.
    pub(crate) fn names(&self) -> String {
        self.logins.iter().map(|login| login.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Returns the login that commands use by default.
    pub(crate) fn current(&self) -> Option<&Login> {
        self.get(self.current.as_ref()?)
    }

    /// Returns the login to the cluster that has one of these servers; the current one if there are several.
    pub(crate) fn for_servers(&self, urls: &[String]) -> Option<&Login> {
        self.current().into_iter().chain(&self.logins).find(|login| login.has(urls))
    }

    /// Returns the name for a new login to the cluster with the CA `authority`: that of an earlier login to it, else `wanted`, with a
    /// number if it is taken. The CA identifies the cluster, because two may share a name, or the address of a tunnel.
    pub(crate) fn name_for(&self, authority: Fingerprint, wanted: &str) -> String {
        let mut logins = self.current().into_iter().chain(&self.logins);
        if let Some(earlier) = logins.find(|login| login.bundle.contains(authority)) {
            return earlier.name.clone();
        }
        let mut name = wanted.to_owned();
        let mut number = 1;
        while name == DEV_CONTEXT || self.get(&name).is_some() {
            number += 1;
            name = format!("{wanted}-{number}");
        }
        name
    }

    /// Adds a login, or replaces the one with its name, and makes it current.
    pub(crate) fn insert(&mut self, login: Login) {
        self.remove(&login.name);
        self.current = Some(login.name.clone());
        self.logins.push(login);
        self.logins.sort_by(|a, b| a.name.cmp(&b.name));
    }

    /// Removes the login with this name, if there is one.
    pub(crate) fn remove(&mut self, name: &str) {
        self.logins.retain(|login| login.name != name);
        self.current.take_if(|current| current == name);
    }
}

impl Login {
    /// Creates a login from the cluster's `trust` response.
    pub(crate) fn new(name: String, servers: Vec<String>, trust: TrustResponse, token: String) -> Self {
        Self { name, servers, bundle: trust.bundle, revoked: trust.revoked, known: trust.servers, token }
    }

    /// Returns true if one of `urls` belongs to a server of this cluster.
    pub(crate) fn has(&self, urls: &[String]) -> bool {
        let known = self.known.iter().map(|server| &server.url);
        self.servers.iter().chain(known).any(|known| urls.contains(known))
    }

    /// Returns a client of the cluster. When a response says that the CAs or the servers have changed, the file is
    /// updated.
    pub(crate) fn client(&self) -> Client {
        self.client_for_servers(self.servers.clone()).using_known_servers()
    }

    /// Returns a client that uses only these servers of the cluster.
    pub(crate) fn client_for_servers(&self, servers: Vec<String>) -> Client {
        self.anonymous_client(servers).with_token(&self.token).on_token_expiry(connect::warn_token_expiry)
    }

    /// Like [`Self::client_for_servers`], without the token.
    pub(crate) fn anonymous_client(&self, servers: Vec<String>) -> Client {
        let policy = PeerPolicy { revoked: self.revoked.clone(), ..PeerPolicy::default() };
        let content =
            KeyringContent { bundle: self.bundle.clone(), credential: None, policy, servers: self.known.clone() };
        let token = self.token.clone();
        let keyring = Keyring::with_listener(content, move |content| {
            // By its token, because the user may have logged out meanwhile, or given the name to another cluster.
            let saved = Contexts::update(|contexts| {
                for login in contexts.logins.iter_mut().filter(|login| login.token == token) {
                    login.bundle = content.bundle.clone();
                    login.revoked = content.policy.revoked.clone();
                    login.known.clone_from(&content.servers);
                }
                Ok(())
            });
            if let Err(error) = saved {
                crate::output::print_to_stderr(&error.text());
            }
        });
        let http = keyring.http(connect::USER_HTTP, ExpectedPeer::Server);
        Client::over(http, servers).with_keyring(keyring, self.servers.clone())
    }
}
