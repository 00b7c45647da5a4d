//! A server's own identity, from its creation to its renewals, and the file and the sinks of the audit log.

mod audit_feed;
mod audit_file;
mod audit_sink;
mod bootstrap;
mod local_ca;
mod prepare;
mod pin_key;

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
pub(crate) use self::prepare::{PreparedIdentity, prepare};
pub(crate) use self::pin_key::pin_key;
use crate::secrets::member_infos;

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
    #[error("{path} cannot be used: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The server's name is not valid in a certificate.
    #[error("{0:?} cannot be a server's name; take lower-case letters, digits and dashes")]
    Name(String),
    /// The join token is malformed.
    #[error("{0}; `icefield auth join-token create --as-server` makes one")]
    Token(#[from] InvalidToken),
    /// A server is to join without a join token.
    #[error(
        "a server joins with a token, and none was given; create one with `icefield auth join-token create --as-server` on the cluster, \
         and pass it with --token"
    )]
    NoToken,
    /// The server has no identity and no way to get one.
    #[error(
        "there is no identity in {0}, and no certificate authority to issue one: the directory is that of a cluster without \
         certificates, or its server was never started"
    )]
    NoIdentity(PathBuf),
    /// The server's identity is gone, and the other servers accept no other.
    #[error(
        "there is no identity in {data}, and the other servers admit only the key that was in it; remove this server \
         (`icefield cluster member remove {name}`), move the directory away, and join it again"
    )]
    LostIdentity {
        /// The directory.
        data: PathBuf,
        /// The server's name.
        name: String,
    },
    /// The sealed private key of the certificate authority cannot be opened.
    #[error(
        "{data} has the certificate authority's private key sealed, and it cannot be opened ({source}); if other servers run, \
         remove this one (`icefield cluster member remove`), move the directory away, and join it again"
    )]
    Sealed {
        /// The directory.
        data: PathBuf,
        /// The cause.
        #[source]
        source: VaultError,
    },
    /// Several servers were told to form a new cluster together.
    #[error("a cluster is formed by one server (--new-cluster), and the others join it")]
    MultipleInitialMembers,
    /// The cluster has refused the server.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The certificate in the directory names another machine.
    #[error("{path} belongs to {found}, and this is server {name}; correct --name or --data")]
    Other {
        /// The directory.
        path: PathBuf,
        /// The identity in the certificate.
        found: String,
        /// The server's name.
        name: String,
    },
}

/// Follows the state's trust settings for this server: sends changes of the trusted CAs to `mark`, for the
/// keeper of its identity, and updates the policy of `keyring`, so that it connects only to servers whose keys the
/// state has. Returns when the group has ended.
#[tracing::instrument(name = "trust_sync", skip_all)]
pub(crate) async fn sync_trust(group: Arc<Group>, keyring: Keyring, mark: watch::Sender<Option<TrustRevisions>>) {
    let mut changes = group.changes();
    loop {
        changes.borrow_and_update();
        let (now, policy) = {
            let state = group.state().await;
            (state.trust.mark, state.trust.policy_of_servers(&member_infos(&group)))
        };
        mark.send_if_modified(|before| std::mem::replace(before, now) != now);
        keyring.set_policy(policy);
        if changes.changed().await.is_err() {
            return;
        }
    }
}
