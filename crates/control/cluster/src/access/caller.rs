use std::collections::BTreeSet;
use std::fmt;

use icefield_api::{GitUser, Role};
use icefield_pki::{Chain, Fingerprint, Identity, KeyPin, UserToken};
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::Trust;

/// The authenticated identity behind a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// The user of this machine who started a cluster without certificates, known by the cluster's token.
    Local,
    /// A server.
    Server(Name),
    /// A node.
    Node(Name),
    /// A human or automated client with a user token.
    User {
        /// The user's name.
        name: Name,
        /// The user's role.
        role: Role,
        /// The namespaces that the user may change; all if empty.
        namespaces: BTreeSet<Name>,
    },
    /// An unknown caller, with the reason why it was not recognised.
    Anonymous(&'static str),
}

/// The other end of a connection, and how it has identified itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The peer's IP address.
    pub from: String,
    /// The credentials that the peer presented.
    pub presented: Credentials,
}

/// The credentials that the peer of a connection presented.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Credentials {
    /// The cluster's token, without TLS. No request gets this far without that token.
    Plain,
    /// No certificate.
    Nothing,
    /// A certificate that a CA of the cluster has issued.
    Certificate {
        /// The machine that the certificate names.
        identity: Identity,
        /// Start of the certificate's validity.
        starts: Timestamp,
        /// The CA that issued the certificate.
        authority: Fingerprint,
        /// The key that the certificate is for.
        key: KeyPin,
    },
}

impl From<&Chain> for Credentials {
    fn from(chain: &Chain) -> Self {
        Self::Certificate {
            identity: chain.identity().clone(),
            starts: chain.starts(),
            authority: chain.authority(),
            key: chain.key(),
        }
    }
}

impl Caller {
    /// Identifies the caller by the connection's credentials and by the token in its request, if there is one. `now` is
    /// in Unix milliseconds.
    pub fn of(trust: &Trust, presented: &Credentials, token: Option<&str>, now: Timestamp) -> Self {
        match (presented, token) {
            (Credentials::Plain, _) if trust.is_empty() => Self::Local,
            (Credentials::Certificate { identity, starts, key, authority }, _) => match identity {
                _ if !trust.admits(identity, *starts, *key) => Self::Anonymous(
                    "this machine's certificate is no longer valid: the machine was removed or replaced, or the certificate does \
                     not match its key; join again with a new token, or decommission it (SIGINT stops an agent and its replicas)",
                ),
                _ if !trust.trusts(*authority) => Self::Anonymous(
                    "the CA that issued this machine's certificate was replaced; join again with a new token",
                ),
                // A server has the CA's key, so acting for a user gives it no power that it lacks.
                Identity::Server(name) => match token
                    .and_then(|token| token.strip_prefix(GitUser::IMPERSONATION_PREFIX))
                {
                    None => Self::Server(name.clone()),
                    Some(user) => match trust.valid_user(user, now) {
                        Some((name, record)) => {
                            Self::User { name: name.clone(), role: record.role, namespaces: record.namespaces.clone() }
                        }
                        None => Self::Anonymous("this user no longer has a valid token; ask an admin for a new one"),
                    },
                },
                Identity::Node(name) => Self::Node(name.clone()),
            },
            (_, None) => Self::Anonymous("the request has neither a token nor a certificate"),
            (_, Some(token)) => match token.parse::<UserToken>() {
                Err(_) => {
                    Self::Anonymous("the token in this request is not a user token; those start with icefield-user.")
                }
                Ok(token) => match trust.user(&token, now) {
                    Err(reason) => Self::Anonymous(reason),
                    Ok((name, record)) => {
                        let namespaces = record.namespaces.clone();
                        Self::User { name: name.clone(), role: record.role, namespaces }
                    }
                },
            },
        }
    }

    /// Returns the namespaces that the caller may change; all if empty.
    pub fn namespaces(&self) -> BTreeSet<Name> {
        match self {
            Self::User { namespaces, .. } => namespaces.clone(),
            _ => BTreeSet::new(),
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("local"),
            Self::Server(name) => write!(f, "server {name}"),
            Self::Node(name) => write!(f, "node {name}"),
            Self::User { name, .. } => write!(f, "user {name}"),
            Self::Anonymous(_) => f.write_str("anonymous"),
        }
    }
}
