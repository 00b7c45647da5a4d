use std::fmt;

use icefield_pki::{Identity, TokenHash, TokenId};
use icefield_spec::{Millis, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The role in which a machine joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum JoinRole {
    /// As a server.
    Server,
    /// As a node.
    Node,
}

impl fmt::Display for JoinRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Server => "server",
            Self::Node => "node",
        })
    }
}

/// Registers a join token. Its secret stays where it was generated: only the hash that verifies it is sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The token's ID.
    pub id: TokenId,
    /// The hash of its secret.
    pub hash: TokenHash,
    /// The role (server or node) that the join token grants.
    pub role: JoinRole,
    /// The only machine name that it is valid for, if it is limited to one. It may then replace a machine that has this name.
    #[serde(default)]
    pub name: Option<Name>,
    /// The node pool that the token is restricted to, if the token is multi-use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolLimit>,
    /// The token's TTL.
    pub ttl: Millis,
}

/// The pool that a join token is for, and the number of machines that may join with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PoolLimit {
    /// The pool's name.
    pub name: Name,
    /// The number of machines.
    pub limit: u32,
}

/// A join token, as the cluster knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenStatus {
    /// The token's ID.
    pub id: TokenId,
    /// The role (server or node) that the join token grants.
    pub role: JoinRole,
    /// The only machine name that it is valid for, if it is limited to one.
    pub name: Option<Name>,
    /// The token's expiry time, in Unix milliseconds.
    pub expires: Timestamp,
    /// The user who created the token.
    pub by: String,
    /// The machine that joined with the token.
    pub used_by: Option<Identity>,
    /// The node pool that the token is restricted to, if the token is multi-use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolLimit>,
    /// The number of machines that joined with the token.
    #[serde(default)]
    pub joined: u32,
}

impl JoinTokenStatus {
    /// Returns true if the token has no uses left.
    pub fn is_exhausted(&self) -> bool {
        self.used_by.is_some() || self.pool.as_ref().is_some_and(|pool| self.joined >= pool.limit)
    }
}

/// The join tokens: the valid ones, and some that have been used or have expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokens {
    /// The schema version of the response.
    pub schema: u32,
    /// The cluster's join tokens.
    pub tokens: Vec<JoinTokenStatus>,
}
