use std::path::PathBuf;
use std::{fs, io};

use icefield_api::{KnownServer, TrustResponse};
use icefield_client::{Client, Keyring, KeyringContent};
use icefield_command::CommandError;
use icefield_command::environment::variable;
use icefield_fs::write_private;
use icefield_pki::{Bundle, ExpectedPeer, PeerPolicy, Revocations};
use serde::{Deserialize, Serialize};

use crate::connect;

/// This user's login to a cluster. It is kept in `cluster.json`, which only the user can read.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LoginFile {
    /// The version of the file format.
    schema: u32,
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

impl LoginFile {
    /// Creates a login from the cluster's `trust` response.
    pub(crate) fn new(servers: Vec<String>, trust: TrustResponse, token: String) -> Self {
        Self { schema: 1, servers, bundle: trust.bundle, revoked: trust.revoked, known: trust.servers, token }
    }

    /// Returns the file's path: in `$ICEFIELD_HOME`, else in `$XDG_CONFIG_HOME/icefield`, else in `~/.config/icefield`.
    pub(crate) fn path() -> Result<PathBuf, CommandError> {
        let directory = |name: &str| variable(name).map(PathBuf::from);
        let directory = directory("ICEFIELD_HOME")
            .or_else(|| directory("XDG_CONFIG_HOME").map(|config| config.join("icefield")))
            .or_else(|| directory("HOME").map(|home| home.join(".config/icefield")));
        let directory = directory.ok_or_else(|| {
            CommandError::new("neither ICEFIELD_HOME nor HOME is set").hint("set ICEFIELD_HOME to a directory")
        })?;
        Ok(directory.join("cluster.json"))
    }

    /// Reads this user's login; `None` if the user is not logged in.
    pub(crate) fn load() -> Result<Option<Self>, CommandError> {
        let path = Self::path()?;
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CommandError::caused_by(format!("cannot read {}", path.display()), &error)),
        };
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            CommandError::caused_by(format!("{} is corrupt", path.display()), &error)
                .hint("remove it and log in again: icefield login URL")
        })
    }

    /// Writes the login file.
    pub(crate) fn save(&self) -> Result<(), CommandError> {
        let path = Self::path()?;
        let failed =
            |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot write {}", path.display()), error);
        let text = serde_json::to_vec_pretty(self).map_err(|error| failed(&error))?;
        let write = || {
            let directory = path.parent().unwrap_or(&path);
            fs::create_dir_all(directory)?;
            // Any command may learn of new servers and save them, also two at once.
            let lock = fs::File::open(directory)?;
            lock.lock()?;
            write_private(&path, &text)
        };
        write().map_err(|error| failed(&error))
    }

    /// Returns true if one of `urls` belongs to a server of this cluster.
    pub(crate) fn has(&self, urls: &[String]) -> bool {
        let known = self.known.iter().map(|server| &server.url);
        self.servers.iter().chain(known).any(|known| urls.contains(known))
    }

    /// Returns a client of the cluster. When a response says that the CAs or the servers have changed, the file is
    /// updated.
    pub(crate) fn client(self) -> Client {
        let servers = self.servers.clone();
        self.client_for_servers(servers).using_known_servers()
    }

    /// Returns a client that uses only these servers of the cluster.
    pub(crate) fn client_for_servers(self, servers: Vec<String>) -> Client {
        let token = self.token.clone();
        self.anonymous_client(servers).with_token(&token).on_token_expiry(connect::warn_token_expiry)
    }

    /// Like [`Self::client_for_servers`], without the token.
    pub(crate) fn anonymous_client(self, servers: Vec<String>) -> Client {
        let known = self.servers.clone();
        let policy = PeerPolicy { revoked: self.revoked.clone(), ..PeerPolicy::default() };
        let content =
            KeyringContent { bundle: self.bundle.clone(), credential: None, policy, servers: self.known.clone() };
        let keyring = Keyring::with_listener(content, move |content| {
            let bundle = content.bundle.clone();
            let revoked = content.policy.revoked.clone();
            let file = Self { bundle, revoked, known: content.servers.clone(), ..self.clone() };
            if let Err(error) = file.save() {
                crate::output::print_to_stderr(&error.text());
            }
        });
        let http = keyring.http(connect::USER_HTTP, ExpectedPeer::Server);
        Client::over(http, servers).with_keyring(keyring, known)
    }
}
