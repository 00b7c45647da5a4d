use icefield_api::JoinRole;
use icefield_pki::{Chain, Identity, JoinToken, TokenHash, TokenId};
use icefield_spec::{MachineFacts, Millis, Name, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Enrollment, PoolGrant, Trust};
use crate::state::TrustRejection;

/// A token that lets one machine join, or several machines of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRecord {
    /// The hash that verifies the token.
    pub hash: TokenHash,
    /// The role that the machine joins in.
    pub role: JoinRole,
    /// The only name that the token is valid for; `None` for any name.
    pub name: Option<Name>,
    /// The time when the token expires.
    pub expires: Timestamp,
    /// The user who created it.
    pub by: String,
    /// The use of the token; `None` if it was not used yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<JoinTokenUse>,
    /// The pool that several machines may join with it. Such a token is never `used`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolGrant>,
}

/// The use of a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenUse {
    /// The hash of the certificate request.
    pub request: Revision,
    /// The issued certificate, for a machine that repeats its request because the response was lost.
    pub chain: Chain,
}

/// The maximum number of join tokens.
const MAX_JOIN_TOKENS: usize = 1_000;

impl Trust {
    /// The maximum TTL of a join token: one week.
    pub const MAX_JOIN_TOKEN_TTL: Millis = Millis::new(7 * 24 * 3_600_000);

    /// Returns the record of a join token that is valid, or that was used for the same request. `request` is the hash
    /// of the request.
    ///
    /// # Errors
    /// The token is not valid.
    pub fn verify_join_token(
        &self,
        token: &JoinToken,
        request: Revision,
        now: Timestamp,
    ) -> Result<&JoinRecord, TrustRejection> {
        let known = self.join_tokens.get(&token.id()).filter(|record| token.verify(&record.hash));
        let record = known.ok_or(TrustRejection::UnknownJoinToken)?;
        record.check(request, now)?;
        Ok(record)
    }

    /// Returns the earliest not-before time for a machine that joins as `identity`: the next whole second after that of all earlier
    /// certificates for this name, because X.509 has one-second resolution.
    pub fn earliest_not_before(&self, identity: &Identity) -> Timestamp {
        let enrolled = self.enrolled.get(identity).map(Enrollment::latest);
        let last = enrolled.max(self.revoked.last(identity));
        last.map_or(Timestamp::EPOCH, |last| Timestamp::from_millis((last.millis() / 1_000 + 1) * 1_000))
    }

    pub(super) fn create_join_token(
        &mut self,
        at: Timestamp,
        id: TokenId,
        record: JoinRecord,
    ) -> Result<(), TrustRejection> {
        // An expired token is kept for another week, so that its rejection can name the reason.
        self.join_tokens.retain(|_, known| known.expires + Self::MAX_JOIN_TOKEN_TTL > at);
        if self.join_tokens.contains_key(&id) {
            return Err(TrustRejection::TokenIdTaken);
        }
        if self.join_tokens.len() >= MAX_JOIN_TOKENS {
            return Err(TrustRejection::TooManyJoinTokens { limit: MAX_JOIN_TOKENS as u64 });
        }
        if record.expires <= at || record.expires > at + Self::MAX_JOIN_TOKEN_TTL {
            return Err(TrustRejection::JoinTokenValidity);
        }
        self.join_tokens.insert(id, record);
        Ok(())
    }

    /// Registers a machine and marks its token as used. Returns false if that had been done before for the same request.
    pub(super) fn join(
        &mut self,
        at: Timestamp,
        token: TokenId,
        request: Revision,
        chain: Chain,
        facts: Option<MachineFacts>,
    ) -> Result<bool, TrustRejection> {
        if Some(chain.authority()) != self.mark.map(|mark| mark.signer) {
            return Err(TrustRejection::CaReplaced);
        }
        let identity = chain.identity().clone();
        let record = self.join_tokens.get(&token).ok_or(TrustRejection::JoinTokenRevoked)?;
        record.check(request, at)?;
        if record.has_served(request) {
            return Ok(false);
        }
        record.allows(&identity)?;
        // A token for exactly this name allows the machine to replace the one that has it.
        if record.name.is_none() && self.enrolled.contains_key(&identity) {
            return Err(TrustRejection::NameTaken(identity));
        }
        if chain.starts() < self.earliest_not_before(&identity) {
            return Err(TrustRejection::CertificateRenewed);
        }
        self.add_member(&chain, facts, at);
        // The response has this bundle or a newer one, so the machine's first report needs no log entry.
        self.enrolled[&identity].bundle = self.mark.map(|mark| mark.bundle);
        match self.join_tokens.get_mut(&token) {
            Some(JoinRecord { pool: Some(grant), .. }) => drop(grant.joined.insert(request, identity.name().clone())),
            Some(record) => record.used = Some(JoinTokenUse { request, chain }),
            None => {}
        }
        Ok(true)
    }
}

impl JoinRecord {
    /// Returns true if a machine has joined by the request with this hash.
    pub fn has_served(&self, request: Revision) -> bool {
        self.used.as_ref().is_some_and(|used| used.request == request)
            || self.pool.as_ref().is_some_and(|grant| grant.joined.contains_key(&request))
    }

    fn check(&self, request: Revision, now: Timestamp) -> Result<(), TrustRejection> {
        match &self.used {
            // Also after the token has expired, so that a lost response does not lock the machine out.
            _ if self.has_served(request) => Ok(()),
            Some(used) => Err(TrustRejection::JoinTokenUsed { by: used.chain.identity().clone() }),
            None if self.expires <= now => Err(TrustRejection::JoinTokenExpired),
            None => self.pool.as_ref().map_or(Ok(()), PoolGrant::check_limit),
        }
    }

    /// Checks that the token is for machines of this role and name.
    ///
    /// # Errors
    /// It is for another role or another name.
    pub fn allows(&self, identity: &Identity) -> Result<(), TrustRejection> {
        let (role, name) = match identity {
            Identity::Server(name) => (JoinRole::Server, name),
            Identity::Node(name) => (JoinRole::Node, name),
        };
        if role != self.role {
            return Err(TrustRejection::OtherRole { only: self.role, role });
        }
        match &self.name {
            Some(only) if only != name => {
                Err(TrustRejection::OtherName { role, only: only.clone(), name: name.clone() })
            }
            _ => Ok(()),
        }
    }
}
