use icefield_api::{ErrorCode, JoinRole, RotationPhase};
use icefield_pki::Identity;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use crate::state::TruncatedList;

/// The reason why a certificate, a token or the CA is not issued, accepted or changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum TrustRejection {
    /// The cluster was started without certificates.
    #[error("this cluster has no certificates: it was started in local-only mode")]
    NoCertificates,
    /// The first CA was created already.
    #[error("this cluster already has a CA")]
    CaExists,
    /// The CA was replaced while it was issuing a certificate.
    #[error("the CA was rotated during the join; join again with the same token")]
    CaReplaced,
    /// Another CA issues certificates now.
    #[error("the signing CA has changed")]
    CaMismatch,
    /// Only one rotation can be in progress.
    #[error("a CA rotation is in progress: {}", phase(*.0))]
    Rotating(RotationPhase),
    /// The rotation has since advanced or finished.
    #[error("the CA rotation is no longer in this phase")]
    NotRotating,
    /// A rotation needs the keys of all machines: otherwise others could renew certificates in their names.
    #[error(
        "the keys of {0} are not known yet, so an impostor could renew their certificates; start them and try again, or remove \
         them first (`icefield node remove NAME`, `icefield cluster member remove NAME`)"
    )]
    UnknownKeys(TruncatedList<Identity>),
    /// No join token has this secret.
    #[error("unknown join token: it was revoked, expired long ago, or belongs to another cluster; create a new one")]
    UnknownJoinToken,
    /// The join token was revoked while the machine was joining.
    #[error("this join token was revoked")]
    JoinTokenRevoked,
    /// The join token has expired.
    #[error("this join token has expired; create a new one")]
    JoinTokenExpired,
    /// Another machine has joined with the token.
    #[error("this join token was already used by {by}; each machine needs its own")]
    JoinTokenUsed {
        /// The other machine.
        by: Identity,
    },
    /// The pool's join token has reached its usage limit.
    #[error("this join token has reached its use limit of {limit}; create a new one")]
    JoinTokenSpent {
        /// The number of machines that it allows.
        limit: u32,
    },
    /// The applied spec does not declare the pool of a join token.
    #[error("pool {0} not found; declare it and apply the file first")]
    NoPool(Name),
    /// All node names of the pool are taken.
    #[error(
        "all {count} names of pool {pool} are taken; raise its count, or free one with `icefield node remove NAME`"
    )]
    PoolFull {
        /// The node pool that is full.
        pool: Name,
        /// Its number of nodes.
        count: u32,
    },
    /// A machine requests a name that the pool of its token does not have.
    #[error("this join token is for the pool {pool}, which has no node {name}")]
    OtherPool {
        /// The pool that the token is for.
        pool: Name,
        /// The name that the machine requests.
        name: Name,
    },
    /// The join token is for machines of the other role.
    #[error("this join token is for a {only}, not a {role}")]
    OtherRole {
        /// The role that the token is for.
        only: JoinRole,
        /// The role of the machine.
        role: JoinRole,
    },
    /// The join token is bound to a different machine name.
    #[error("this join token is for {role} {only}, not {name}")]
    OtherName {
        /// The role of the token and the machine.
        role: JoinRole,
        /// The name that the token is for.
        only: Name,
        /// The name of the machine.
        name: Name,
    },
    /// The name is already in use, and the join token does not allow replacing that machine.
    #[error("{}", taken(.0))]
    NameTaken(Identity),
    /// The machine whose name the new one takes over has renewed its certificate while the new one was being issued.
    #[error("a certificate was renewed during the join; join again with the same token")]
    CertificateRenewed,
    /// The machine was removed from the cluster.
    #[error("{0} no longer belongs to this cluster")]
    NotEnrolled(Identity),
    /// Another machine has joined under this name.
    #[error("the identity of {0} was taken over by another machine; this one needs a new join token")]
    Replaced(Identity),
    /// The token ID is already in use.
    #[error("a token with this ID already exists; create another one")]
    TokenIdTaken,
    /// The maximum number of join tokens has been reached.
    #[error("limit of {limit} join tokens reached; revoke unused ones")]
    TooManyJoinTokens {
        /// The maximum number allowed per cluster.
        limit: u64,
    },
    /// The join token's TTL is out of range.
    #[error("invalid --ttl: a join token's TTL must be between one second and seven days")]
    JoinTokenValidity,
    /// The user already exists.
    #[error(
        "{0} already has a token; replace it with `icefield auth token rotate {0}`, or revoke it with `icefield auth token revoke \
         {0}`"
    )]
    UserExists(Name),
    /// Another user has the SSH key.
    #[error("this SSH key already belongs to {0}; users cannot share a key")]
    SshKeyTaken(Name),
    /// The maximum number of users has been reached.
    #[error("limit of {limit} users reached; revoke unused tokens")]
    TooManyUsers {
        /// The maximum number allowed per cluster.
        limit: u64,
    },
    /// An admin cannot be restricted to namespaces.
    #[error("the admin role is cluster-wide; omit the namespaces, or use the deployer role")]
    RestrictedAdmin,
    /// The token's expiry is in the past.
    #[error("invalid --ttl: the token would already be expired")]
    TokenExpired,
    /// The user is the last admin.
    #[error("{0} is the only admin; create another one first (`icefield auth token create NAME --role admin`)")]
    OnlyAdmin(Name),
    /// Users of single sign-on have no permanent tokens and no SSH keys.
    #[error(
        "{0} cannot have a permanent token or SSH keys: names that start with sso- are reserved for single sign-on"
    )]
    SsoUser(Name),
    /// A role binding was removed during a login.
    #[error("the single sign-on configuration changed during the login; log in again")]
    SsoChanged,
}

impl TrustRejection {
    /// Returns the API error code.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownJoinToken
            | Self::JoinTokenRevoked
            | Self::JoinTokenExpired
            | Self::JoinTokenUsed { .. }
            | Self::JoinTokenSpent { .. }
            | Self::OtherPool { .. }
            | Self::OtherRole { .. }
            | Self::OtherName { .. }
            | Self::NotEnrolled(_)
            | Self::Replaced(_) => ErrorCode::Unauthenticated,
            Self::NoCertificates | Self::JoinTokenValidity | Self::RestrictedAdmin | Self::TokenExpired => {
                ErrorCode::Unsupported
            }
            Self::CaExists
            | Self::CaReplaced
            | Self::CaMismatch
            | Self::Rotating(_)
            | Self::NotRotating
            | Self::UnknownKeys(_)
            | Self::NameTaken(_)
            | Self::NoPool(_)
            | Self::PoolFull { .. }
            | Self::CertificateRenewed
            | Self::TokenIdTaken
            | Self::TooManyJoinTokens { .. }
            | Self::UserExists(_)
            | Self::SshKeyTaken(_)
            | Self::TooManyUsers { .. }
            | Self::SsoUser(_)
            | Self::SsoChanged
            | Self::OnlyAdmin(_) => ErrorCode::Conflict,
        }
    }
}

fn phase(phase: RotationPhase) -> &'static str {
    match phase {
        RotationPhase::Distributing => "the new CA is being distributed",
        RotationPhase::Renewing => "certificates are being renewed",
    }
}

/// Describes what to do about a name that another machine has.
fn taken(identity: &Identity) -> String {
    match identity {
        Identity::Node(name) => format!(
            "node {name} already exists; to replace it, use a token created for it (`icefield auth join-token create --node \
             {name}`), otherwise choose another name"
        ),
        Identity::Server(name) => format!(
            "server {name} already exists; remove it first (`icefield cluster member remove {name}`), or choose another name"
        ),
    }
}
