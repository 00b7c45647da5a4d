use icefield_api::{JoinRole, Role, RotationPhase};
use icefield_pki::{Identity, TokenId};
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use super::named;
use crate::state::TruncatedList;

/// A change of the certificates, tokens and CAs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrustEvent {
    /// The CA and the first admin were created.
    Bootstrapped,
    /// A join token was created.
    JoinTokenCreated {
        /// The ID of the join token.
        id: TokenId,
        /// The user who created it.
        by: String,
        /// The role that the token grants.
        role: JoinRole,
    },
    /// A join token was revoked.
    JoinTokenRevoked {
        /// The ID of the join token.
        id: TokenId,
    },
    /// A machine joined.
    Joined {
        /// The server or node that the certificates belong to.
        machine: Identity,
        /// The join token that it used.
        token: TokenId,
    },
    /// A server that has the state, and so the CA, issued itself a certificate.
    Adopted {
        /// The server.
        machine: Identity,
    },
    /// The certificates of a machine were revoked.
    Revoked {
        /// The server or node that the certificates belong to.
        machine: Identity,
    },
    /// A user's SSH keys changed.
    SshKeysChanged {
        /// The user whose credentials changed.
        user: Name,
    },
    /// A user was created and issued a token.
    UserCreated {
        /// The user whose credentials changed.
        user: Name,
        /// The token's author.
        by: String,
        /// The user's role.
        role: Role,
    },
    /// A user's token was rotated.
    UserRotated {
        /// The user whose credentials changed.
        user: Name,
    },
    /// The tokens of a user were revoked.
    UserRevoked {
        /// The user whose credentials changed.
        user: Name,
    },
    /// The single sign-on configuration was replaced.
    SsoConfigured,
    /// A rotation of the CA started.
    RotationStarted,
    /// A phase of the rotation ended.
    RotationAdvanced {
        /// The phase that ended.
        phase: RotationPhase,
        /// The machines that were not waited for.
        without: TruncatedList<Identity>,
    },
}

impl TrustEvent {
    pub(super) fn subject(&self) -> String {
        match self {
            Self::Bootstrapped | Self::SsoConfigured => "cluster".into(),
            Self::JoinTokenCreated { id, .. } | Self::JoinTokenRevoked { id } => format!("join token {id}"),
            Self::Joined { machine, .. } | Self::Adopted { machine } | Self::Revoked { machine } => named(machine),
            Self::UserCreated { user, .. }
            | Self::SshKeysChanged { user }
            | Self::UserRotated { user }
            | Self::UserRevoked { user } => {
                format!("token of {user}")
            }
            Self::RotationStarted | Self::RotationAdvanced { .. } => "CA".into(),
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Bootstrapped => "bootstrapped: created the CA and the first admin".into(),
            Self::JoinTokenCreated { by, role, .. } => format!("created by {by} for a {role}"),
            Self::JoinTokenRevoked { .. } | Self::UserRevoked { .. } => "revoked".into(),
            Self::Joined { token, .. } => format!("certificate issued with join token {token}"),
            Self::Adopted { .. } => "issued itself a certificate from its copy of the cluster state".into(),
            Self::Revoked { .. } => "certificates revoked".into(),
            Self::UserCreated { by, role, .. } => format!("created by {by} with role {role}"),
            Self::SshKeysChanged { .. } => "SSH keys updated".into(),
            Self::UserRotated { .. } => "rotated".into(),
            Self::SsoConfigured => "single sign-on configuration applied".into(),
            Self::RotationStarted => "rotation started: distributing the new CA to all machines".into(),
            Self::RotationAdvanced { phase, without } => {
                let done = match phase {
                    RotationPhase::Distributing => "the new CA is active; all machines are renewing their certificates",
                    RotationPhase::Renewing => "rotation complete: the old CA is no longer trusted",
                };
                match without.is_empty() {
                    true => done.into(),
                    false => format!("{done}, without waiting for {without}"),
                }
            }
        }
    }
}
