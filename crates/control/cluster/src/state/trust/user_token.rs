use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{Role, SSO_USER_PREFIX, SshKey, TokenVerifier, UserTokenStatus};
use icefield_pki::{Fingerprint, TokenHash, TokenId, UserToken};
use icefield_spec::{Millis, Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::Trust;
use crate::state::{NotFound, Rejection, TrustRejection};

/// A user or service account, with its role and its tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The role.
    pub role: Role,
    /// The namespaces that the user may change; all if empty.
    pub namespaces: BTreeSet<Name>,
    /// The tokens; two while a new one replaces an old one.
    pub secrets: Vec<Secret>,
    /// The time when the user was created.
    pub created: Timestamp,
    /// The user who created this one.
    pub by: String,
    /// The user's SSH public keys for git pushes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ssh_keys: BTreeSet<SshKey>,
}

/// The record of a user's token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// The token's id.
    pub id: TokenId,
    /// The hash that verifies the token.
    pub hash: TokenHash,
    /// The CA that the token names.
    pub authority: Fingerprint,
    /// The time when the token expires; `None` for never.
    pub expires: Option<Timestamp>,
}

/// The maximum number of users.
const MAX_USERS: usize = 1_000;

impl Secret {
    /// Creates the record of a token that expires at `expires`.
    pub fn new(proof: TokenVerifier, expires: Option<Timestamp>) -> Self {
        Self { id: proof.id, hash: proof.hash, authority: proof.authority, expires }
    }

    fn is_good(&self, now: Timestamp) -> bool {
        self.expires.is_none_or(|expires| expires > now)
    }
}

impl UserRecord {
    /// Returns true if the user has a token that has not expired.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.secrets.iter().any(|secret| secret.is_good(now))
    }

    /// Describes the user for the API. Expired tokens are omitted.
    pub fn status(&self, name: &Name, now: Timestamp) -> UserTokenStatus {
        let good = self.secrets.iter().filter(|secret| secret.is_good(now));
        UserTokenStatus {
            name: name.clone(),
            role: self.role,
            namespaces: self.namespaces.clone(),
            created: self.created,
            by: self.by.clone(),
            secrets: good.map(|secret| (secret.id, secret.expires)).collect(),
            ssh_keys: self.ssh_keys.clone(),
        }
    }
}

impl Trust {
    /// Returns the user whose token this is.
    ///
    /// # Errors
    /// The token is unknown, or has expired.
    pub fn user(&self, token: &UserToken, now: Timestamp) -> Result<(&Name, &UserRecord), &'static str> {
        if let Some(session) = self.sessions.get(&token.id())
            && session.record.secrets.iter().any(|secret| token.verify(&secret.hash))
        {
            if !session.record.is_valid(now) {
                return Err("this session has expired; log in again");
            }
            return Ok((&session.user, &session.record));
        }
        let known = self.users.iter().find_map(|(name, record)| {
            let secret = record.secrets.iter().find(|secret| secret.id == token.id())?;
            token.verify(&secret.hash).then_some((name, record, secret))
        });
        match known {
            Some((name, record, secret)) if secret.is_good(now) => Ok((name, record)),
            Some(_) => Err("this token has expired; ask an admin for a new one"),
            None => Err("unknown token: it was revoked, its session has expired, or it belongs to another cluster"),
        }
    }

    /// Returns the user with this name, if it has a valid token or session.
    pub fn valid_user(&self, name: &str, now: Timestamp) -> Option<(&Name, &UserRecord)> {
        let sessions = self.sessions.values().map(|session| (&session.user, &session.record));
        let mut candidates = self.users.get_key_value(name).into_iter().chain(sessions);
        candidates.find(|(user, record)| user.as_str() == name && record.is_valid(now))
    }

    /// Describes the permanent users, and then those with a valid session.
    pub fn user_statuses(&self, now: Timestamp) -> Vec<UserTokenStatus> {
        let mut logged_in = BTreeMap::<&Name, UserTokenStatus>::new();
        for session in self.sessions.values().filter(|session| session.record.is_valid(now)) {
            let status = session.record.status(&session.user, now);
            logged_in.entry(&session.user).and_modify(|known| known.secrets.extend(&status.secrets)).or_insert(status);
        }
        self.users.iter().map(|(name, user)| user.status(name, now)).chain(logged_in.into_values()).collect()
    }

    /// Returns the time when a permanent user's valid token expires, if it does. Sessions are short by design, and get no warning.
    pub fn user_token_expiry(&self, token: &UserToken, now: Timestamp) -> Option<Timestamp> {
        if self.sessions.contains_key(&token.id()) {
            return None;
        }
        let (_, record) = self.user(token, now).ok()?;
        record.secrets.iter().find(|secret| secret.id == token.id())?.expires
    }

    pub(super) fn create_user(&mut self, at: Timestamp, name: Name, record: UserRecord) -> Result<(), TrustRejection> {
        check_permanent(&name)?;
        if self.users.contains_key(&name) {
            return Err(TrustRejection::UserExists(name));
        }
        if self.users.len() >= MAX_USERS {
            return Err(TrustRejection::TooManyUsers { limit: MAX_USERS as u64 });
        }
        if record.role == Role::Admin && !record.namespaces.is_empty() {
            return Err(TrustRejection::RestrictedAdmin);
        }
        if record.secrets.iter().any(|secret| !secret.is_good(at)) {
            return Err(TrustRejection::TokenExpired);
        }
        self.check_free(&record.secrets)?;
        self.check_keys(&name, &record.ssh_keys)?;
        self.users.insert(name, record);
        Ok(())
    }

    /// Replaces the SSH keys of a user.
    pub(super) fn set_ssh_keys(&mut self, name: &Name, keys: BTreeSet<SshKey>) -> Result<(), Rejection> {
        check_permanent(name)?;
        self.check_keys(name, &keys)?;
        self.users.get_mut(name).ok_or_else(|| NotFound::User(name.clone()))?.ssh_keys = keys;
        Ok(())
    }

    /// Rejects a key of another user, because the key alone says who pushes.
    fn check_keys(&self, name: &Name, keys: &BTreeSet<SshKey>) -> Result<(), TrustRejection> {
        let other = self.users.iter().find(|(other, record)| *other != name && !record.ssh_keys.is_disjoint(keys));
        other.map_or(Ok(()), |(other, _)| Err(TrustRejection::SshKeyTaken(other.clone())))
    }

    /// Rotates a user's token. Earlier tokens expire after `overlap`.
    pub(super) fn rotate_user(
        &mut self,
        at: Timestamp,
        name: &Name,
        next: Secret,
        overlap: Millis,
    ) -> Result<(), Rejection> {
        check_permanent(name)?;
        self.check_free(std::slice::from_ref(&next))?;
        let record = self.users.get_mut(name).ok_or_else(|| NotFound::User(name.clone()))?;
        record.secrets.retain(|secret| secret.is_good(at));
        let ends = at + overlap;
        for secret in &mut record.secrets {
            secret.expires = Some(secret.expires.map_or(ends, |expires| expires.min(ends)));
        }
        record.secrets.retain(|secret| secret.is_good(at));
        record.secrets.push(next);
        Ok(())
    }

    pub(super) fn revoke_user(&mut self, name: &Name) -> Result<(), Rejection> {
        if let Some(identity) =
            self.sessions.values().find(|session| session.user == *name).map(|session| session.identity)
        {
            self.end_sessions(|session| session.identity == identity);
            return Ok(());
        }
        let admins = self.users.iter().filter(|(other, record)| *other != name && record.role == Role::Admin).count();
        let record = self.users.get(name).ok_or_else(|| NotFound::User(name.clone()))?;
        if record.role == Role::Admin && admins == 0 {
            return Err(TrustRejection::OnlyAdmin(name.clone()).into());
        }
        self.users.remove(name);
        Ok(())
    }

    pub(super) fn check_free(&self, secrets: &[Secret]) -> Result<(), TrustRejection> {
        for secret in secrets {
            let mut known = self.users.values().flat_map(|record| &record.secrets);
            if self.sessions.contains_key(&secret.id) || known.any(|known| known.id == secret.id) {
                return Err(TrustRejection::TokenIdTaken);
            }
        }
        Ok(())
    }
}

fn check_permanent(name: &Name) -> Result<(), TrustRejection> {
    if name.as_str().starts_with(SSO_USER_PREFIX) {
        return Err(TrustRejection::SsoUser(name.clone()));
    }
    Ok(())
}
