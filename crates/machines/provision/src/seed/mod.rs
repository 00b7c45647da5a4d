//! Seeds: the identity that a machine gets at boot.
//!
//! A [`Seed`] is a JSON document, delivered as cloud-init user data, as the systemd credential [`CREDENTIAL`], or over HTTP by [`serve`].
//! Reading a seed has no side effects: its token is consumed by joining.

mod directory;
mod host_key;
mod kubernetes;
mod network;
mod nocloud;
mod server;

use std::{fmt, io};

use data_encoding::HEXLOWER;
use icefield_pki::{InvalidToken, JoinToken};
use icefield_spec::{MachineFacts, Name, Timestamp};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

pub use self::directory::SeedDirectory;
pub use self::host_key::{HostKey, authorized_keys};
pub use self::kubernetes::{ControlPlaneSeed, KubernetesSeed};
pub use self::network::{Interface, InvalidInterface, Network};
pub use self::server::serve;
use crate::kubernetes::BootstrapToken;

/// The name of the systemd credential that holds a seed.
pub const CREDENTIAL: &str = "icefield.seed";
/// The file that cloud-init writes the seed to.
pub const SEED_FILE: &str = "/etc/icefield/seed.json";

/// The per-machine configuration that turns a pool's generic image into a specific node. It contains secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Seed {
    /// A random ID, which is the secret part of the seed's URL.
    pub id: String,
    /// The creation time. A clock that is earlier than this is known to be wrong.
    pub made: Timestamp,
    /// The node's name, which is also the host name. Without one, any number of machines share the seed, and each gets the next
    /// free name of the token's pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// The URLs of the cluster's servers.
    pub servers: Vec<String>,
    /// The join token.
    pub token: String,
    /// The token's expiry time, after which the seed is no longer served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<Timestamp>,
    /// The machine's static address; `None` for DHCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// The fallback zone, if the cloud metadata has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The SSH host key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_key: Option<HostKey>,
    /// The public SSH keys that may log in as root.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authorized_keys: Vec<String>,
    /// True if the serial console has a root shell without a password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub console_shell: bool,
    /// The Kubernetes settings, if the machine joins Kubernetes instead of Icefield.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesSeed>,
}

/// An error parsing a seed. It never includes the seed's secrets.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSeed {
    /// The JSON is malformed or does not match the schema.
    #[error("invalid seed JSON (line {line}, column {column})")]
    Syntax {
        /// The line of the first error.
        line: usize,
        /// The column of the syntax error.
        column: usize,
    },
    /// The seed's join token is corrupt.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// A field has an invalid value.
    #[error("invalid seed field `{0}`")]
    Field(&'static str),
}

impl Seed {
    /// The maximum size of a seed, in bytes.
    pub const MAX_SIZE: usize = 64 << 10;
    const ID_BYTES: usize = 16;

    /// Creates a seed with a new id. One for a named `node` also gets a new host key.
    ///
    /// # Errors
    /// The system random number generator fails.
    pub fn new(node: Option<Name>, servers: Vec<String>, token: &JoinToken) -> io::Result<Self> {
        Self::with_token(node, servers, token.reveal())
    }

    /// Creates the seed of a Kubernetes machine, with a new id and a new host key. `endpoint` is `HOST:PORT`.
    ///
    /// # Errors
    /// The system random number generator fails.
    pub fn for_kubernetes(node: Name, endpoint: &str, token: String, kubernetes: KubernetesSeed) -> io::Result<Self> {
        Ok(Self {
            kubernetes: Some(kubernetes),
            ..Self::with_token(Some(node), vec![format!("https://{endpoint}")], token)?
        })
    }

    fn with_token(node: Option<Name>, servers: Vec<String>, token: String) -> io::Result<Self> {
        Ok(Self {
            id: HEXLOWER.encode(&random::<{ Self::ID_BYTES }>()?),
            made: crate::system::now(),
            host_key: node.is_some().then(HostKey::generate).transpose()?,
            node,
            servers,
            token,
            ends: None,
            network: None,
            zone: None,
            authorized_keys: Vec::new(),
            console_shell: false,
            kubernetes: None,
        })
    }

    /// Parses a seed, and validates every field that is written to the machine's config files.
    ///
    /// # Errors
    /// The JSON is not a valid seed.
    pub fn parse(json: &[u8]) -> Result<Self, InvalidSeed> {
        let syntax = |error: serde_json::Error| InvalidSeed::Syntax { line: error.line(), column: error.column() };
        let seed: Self = serde_json::from_slice(json).map_err(syntax)?;
        if seed.kubernetes.is_none() {
            seed.join_token()?;
        }
        let is_server = |url: &String| url::Url::parse(url).is_ok_and(|url| url.scheme() == "https");
        let checks = [
            ("id", Self::is_id(&seed.id)),
            ("servers", !seed.servers.is_empty() && seed.servers.iter().all(is_server)),
            ("token", seed.kubernetes.is_none() || BootstrapToken::is_valid(&seed.token)),
            ("node", seed.kubernetes.is_none() || seed.node.is_some()),
            ("zone", seed.zone.as_deref().is_none_or(MachineFacts::is_zone)),
            ("authorized-keys", !seed.authorized_keys.iter().any(|key| key.contains(['\n', '\r']))),
        ];
        match checks.into_iter().find(|(_, is_valid)| !is_valid) {
            Some((field, _)) => Err(InvalidSeed::Field(field)),
            None => Ok(seed),
        }
    }

    pub(crate) fn is_id(text: &str) -> bool {
        HEXLOWER.decode(text.as_bytes()).is_ok_and(|id| id.len() == Self::ID_BYTES)
    }

    /// Returns the seed as JSON in one line.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a seed can be written as JSON")
    }

    /// Parses the join token.
    ///
    /// # Errors
    /// The join token is corrupt.
    pub fn join_token(&self) -> Result<JoinToken, InvalidToken> {
        self.token.parse()
    }

    /// Returns the cloud-init instance ID. Unlike [`Seed::id`], it is not secret.
    pub fn instance_id(&self) -> String {
        format!("icefield-{}", &blake3::hash(self.id.as_bytes()).to_hex()[..16])
    }
}

impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seed").field("node", &self.node).field("servers", &self.servers).finish_non_exhaustive()
    }
}

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system random number generator failed"))?;
    Ok(bytes)
}

#[cfg(test)]
pub(crate) mod tests {
    use icefield_pki::Fingerprint;
    use serde_json::{Value, json};

    use super::*;

    /// Returns a seed with a new token of a cluster that `authority` stands for.
    pub(crate) fn sample(node: Option<&str>, authority: &[u8]) -> Seed {
        let token = JoinToken::generate(Fingerprint::of(&authority.into())).unwrap();
        Seed::new(node.map(|node| Name::new(node).unwrap()), vec!["https://10.0.0.1:7700".into()], &token).unwrap()
    }

    #[test]
    fn nothing_of_a_seed_can_add_a_line_to_a_configuration_file() {
        let seed = sample(Some("web-1"), b"a");
        assert_eq!(Seed::parse(seed.to_json().as_bytes()).unwrap(), seed);
        for (field, value) in [
            ("id", json!("../x")),
            ("node", json!("a\nb")),
            ("servers", json!([])),
            ("servers", json!(["http://10.0.0.1"])),
            ("token", json!("icefield-join.a")),
            ("zone", json!("a b")),
            ("authorized-keys", json!(["a\nb"])),
            ("network", json!({"interface": "eth0\n[Network]", "address": "10.0.0.2/24"})),
            ("made", json!(seed.token)),
        ] {
            let mut changed: Value = serde_json::to_value(&seed).unwrap();
            changed[field] = value;
            let error = Seed::parse(changed.to_string().as_bytes()).unwrap_err();
            assert!(!format!("{error} {seed:?}").contains(&seed.token), "{field}");
        }
    }
}
