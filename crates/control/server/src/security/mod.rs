//! A server's own identity, from its creation to its renewals, and the file and the sinks of the audit log.

mod audit_feed;
mod audit_file;
mod audit_sink;
mod bootstrap;
mod local_ca;
mod pin_key;
mod prepare;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use icefield_api::TrustRevisions;
use icefield_client::{IdentityError, JoinError, Keyring};
use icefield_pki::{InvalidToken, LocalToken, PkiError};
use icefield_raft::Group;
use icefield_secrets::VaultError;
use tokio::sync::watch;

pub(crate) use self::audit_feed::AuditFeed;
pub(crate) use self::audit_file::write_audit;
pub use self::audit_sink::AuditSink;
pub(crate) use self::bootstrap::{Bootstrap, PendingIdentity, commit_identity};
pub(crate) use self::pin_key::pin_key;
pub(crate) use self::prepare::{PreparedIdentity, prepare};
use crate::secrets::member_names;

/// A server's kind of transport security.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Security {
    /// Plain HTTP on a loopback address, for `dev`. Only clients with this token get access, and they may do everything.
    Plain(LocalToken),
    /// TLS, certificates and tokens.
    Tls {
        /// The join token, for a server that joins.
        token: Option<String>,
        /// The URL at which others reach the server; its listening address if absent.
        advertise: Option<String>,
    },
}

/// The reason why a server has no identity.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// The identity cannot be read or stored.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A key or a certificate cannot be made.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// A file cannot be read or written.
    #[error("cannot access {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The server's name is not valid in a certificate.
    #[error("invalid server name {0:?}: use lower-case letters, digits and dashes")]
    Name(String),
    /// The join token is malformed.
    #[error("{0}; create one with `icefield auth join-token create --as-server`")]
    Token(#[from] InvalidToken),
    /// A server is to join without a join token.
    #[error(
        "a join token is required; create one with `icefield auth join-token create --as-server` on the cluster, and pass it with \
         --token"
    )]
    NoToken,
    /// The server has no identity and no way to get one.
    #[error(
        "no identity found in {0}, and no CA to issue one: the directory belongs to a cluster without TLS, or its server was never \
         started"
    )]
    NoIdentity(PathBuf),
    /// The server's identity is gone, and the other servers accept no other.
    #[error(
        "no identity found in {data}, and the other servers have pinned the lost key; remove this server (`icefield cluster member \
         remove {name}`), move the directory aside, and join it again"
    )]
    LostIdentity {
        /// The directory.
        data: PathBuf,
        /// The server's name.
        name: String,
    },
    /// The sealed private key of the certificate authority cannot be opened.
    #[error(
        "cannot decrypt the CA private key in {data} ({source}); if other servers are running, remove this one (`icefield cluster \
         member remove`), move the directory aside, and join it again"
    )]
    Sealed {
        /// The directory.
        data: PathBuf,
        /// The cause.
        #[source]
        source: VaultError,
    },
    /// Several servers were told to form a new cluster together.
    #[error("bootstrap the cluster on one server (--new-cluster), then join the others to it")]
    MultipleInitialMembers,
    /// The cluster has rejected the server.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The certificate in the directory names another machine.
    #[error("{path} belongs to {found}, but this is server {name}; check --name and --data")]
    Other {
        /// The directory.
        path: PathBuf,
        /// The identity in the certificate.
        found: String,
        /// The server's name.
        name: String,
    },
}

/// Syncs this server with the state's trust settings: sends CA changes to `mark` for the certificate renewer, and updates the policy of
/// `keyring`, so that it connects only to servers with pinned keys. Returns when Raft shuts down.
#[tracing::instrument(name = "trust_sync", skip_all)]
pub(crate) async fn sync_trust(group: Arc<Group>, keyring: Keyring, mark: watch::Sender<Option<TrustRevisions>>) {
    let mut changes = group.changes();
    loop {
        changes.borrow_and_update();
        let (now, policy) = {
            let state = group.state().await;
            (state.trust.mark, state.trust.policy_of_servers(&member_names(&group)))
        };
        mark.send_if_modified(|before| std::mem::replace(before, now) != now);
        keyring.set_policy(policy);
        if changes.changed().await.is_err() {
            return;
        }
    }
}
