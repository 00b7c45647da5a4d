//! The cluster's CAs, its machines with their certificates, and the tokens of users and joining
//! machines.
//!
//! The CAs' private keys are part of the state, so that every leader can issue certificates. They are sealed
//! with the cluster key (see [`icefield_secrets`]), so a log, a snapshot or a backup alone is not enough for that. Tokens
//! are stored as hashes only.

mod enrollment;
mod join_token;
mod pool;
mod revoked;
mod rotation;
mod sso;
mod step;
mod user_token;

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::{RotationPhase, SsoConfig, TrustRevisions};
use icefield_pki::{Bundle, Fingerprint, Identity, Revocations, TokenId};
use icefield_secrets::CaRecord;
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

pub use self::enrollment::{Enrollment, Renewal, VALIDITY};
pub use self::join_token::{JoinRecord, JoinTokenUse};
pub use self::pool::PoolGrant;
pub use self::sso::SsoSession;
pub use self::step::TrustStep;
pub use self::user_token::{Secret, UserRecord};

/// The CAs, machines and tokens that the cluster trusts. It is empty in a cluster without certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Trust {
    /// The CAs that are trusted: one, or two during a rotation.
    pub authorities: Vec<CaRecord>,
    /// The revisions of the CA bundle and the revocation list, which machines compare with their own.
    pub mark: Option<TrustRevisions>,
    /// The CAs' certificates.
    pub bundle: Option<Bundle>,
    /// The phase of the rotation in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<RotationPhase>,
    /// The earliest time at which a CA rotation may leave its first phase, which distributes the new CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread_until: Option<Timestamp>,
    /// The join tokens.
    pub join_tokens: BTreeMap<TokenId, JoinRecord>,
    /// The users and their tokens, by name.
    pub users: BTreeMap<Name, UserRecord>,
    /// The single sign-on configuration.
    #[serde(default)]
    pub sso: Arc<SsoConfig>,
    /// The single sign-on sessions, by the ID of their token.
    #[serde(default, skip_serializing_if = "imbl::OrdMap::is_empty")]
    pub sessions: imbl::OrdMap<TokenId, SsoSession>,
    /// The machines that belong to the cluster.
    pub enrolled: imbl::OrdMap<Identity, Enrollment>,
    /// The revoked certificates, until they expire.
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    pub revoked: Revocations,
}

impl Trust {
    /// Returns true if the cluster has no certificates.
    pub fn is_empty(&self) -> bool {
        self.authorities.is_empty()
    }

    /// Returns the CA that issues certificates.
    pub fn signer(&self) -> Option<&CaRecord> {
        let signer = self.mark.as_ref()?.signer;
        self.authorities.iter().find(|authority| authority.fingerprint() == signer)
    }

    /// Rebuilds the CA bundle and its revisions after the CAs change.
    fn rebuild_bundle(&mut self, signer: Fingerprint) {
        let bundles = self.authorities.iter().map(|authority| Bundle::from(&authority.certificate));
        self.bundle = bundles.reduce(|all, one| all.with(&one));
        let revoked = (!self.revoked.is_empty()).then(|| self.revoked.revision());
        self.mark = self.bundle.as_ref().map(|bundle| TrustRevisions { bundle: bundle.revision(), signer, revoked });
    }
}

#[cfg(test)]
mod tests;
