use std::collections::BTreeSet;

use icefield_pki::{Fingerprint, TokenHash, TokenId};
use icefield_spec::{Millis, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Role, SshKey, Validity};

/// The data that the cluster needs to verify a token. The token's secret stays where it was generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenVerifier {
    /// The token's ID.
    pub id: TokenId,
    /// The hash of its secret.
    pub hash: TokenHash,
    /// The CA that the token pins.
    pub authority: Fingerprint,
}

/// Registers the token of a user or an API client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserTokenRequest {
    /// The name of the user, as the audit log shows it.
    pub name: Name,
    /// The data that verifies the token.
    pub token: TokenVerifier,
    /// The token's permissions.
    pub role: Role,
    /// The namespaces that the token may change; all if empty.
    #[serde(default)]
    pub namespaces: BTreeSet<Name>,
    /// The token's TTL; 90 days if absent.
    #[serde(default)]
    pub ttl: Option<Validity>,
    /// The keys with which the user may push by SSH, as long as the user has a valid token.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ssh_keys: BTreeSet<SshKey>,
}

/// Replaces the SSH keys of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SshKeys {
    /// The user's SSH public keys.
    pub keys: BTreeSet<SshKey>,
}

/// Rotates a user's token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserTokenRotation {
    /// The data that verifies the new token.
    pub token: TokenVerifier,
    /// The grace period during which the old token stays valid.
    pub overlap: Millis,
    /// The new token's TTL; 90 days if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Validity>,
}

/// Gives an admin a new token, authorised by a server's certificate. This is for an operator on the server's own
/// machine when no admin has a valid token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdminTokenRequest {
    /// The admin's name. Existing tokens of this user are revoked, and an unknown user is created.
    pub name: Name,
    /// The data that verifies the token.
    pub token: TokenVerifier,
}

/// A user's token, as the cluster knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserTokenStatus {
    /// The name of the user.
    pub name: Name,
    /// The token's permissions.
    pub role: Role,
    /// The namespaces that the token may change; all if empty.
    pub namespaces: BTreeSet<Name>,
    /// The token's creation time, in Unix milliseconds.
    pub created: Timestamp,
    /// The user who created the token.
    pub by: String,
    /// The IDs of the valid secrets, each with its expiry (if any) in Unix milliseconds. There are two during a rotation.
    pub secrets: Vec<(TokenId, Option<Timestamp>)>,
    /// The user's SSH keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ssh_keys: BTreeSet<SshKey>,
}

impl UserTokenStatus {
    /// The response header that warns of an expiring token. Its value is the expiry in Unix milliseconds.
    pub const EXPIRY_HEADER: &'static str = "icefield-token-expires";

    /// The time before a token's expiry at which the warnings begin: 14 days.
    pub const EXPIRY_WARNING: Millis = Millis::new(14 * 24 * 3_600_000);
}

/// The tokens of users and API clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserTokens {
    /// The schema version of the response.
    pub schema: u32,
    /// The tokens, by name.
    pub tokens: Vec<UserTokenStatus>,
}
