use icefield_pki::TokenId;
use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::SecretId;

/// An object that a command references but that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum NotFound {
    /// No spec was applied yet.
    #[error("no spec has been applied yet; run `icefield apply`")]
    Spec,
    /// No service has this name.
    #[error("service {0} not found")]
    Service(ServiceName),
    /// A base whose nodes run a system.
    #[error("base {0} not found, or it declares no system")]
    Base(Name),
    /// No job has this name.
    #[error("job {0} not found")]
    Job(ServiceName),
    /// No node has this name.
    #[error("node {0} not found; `icefield node list` shows all nodes")]
    Node(Name),
    /// No secret has this name.
    #[error("secret {0} not found; `icefield secret list` shows all secrets")]
    Secret(SecretId),
    /// No join token has this ID.
    #[error("join token {0} not found; `icefield auth join-token list` shows all join tokens")]
    JoinToken(TokenId),
    /// A user with a token.
    #[error("{0} has no token; `icefield auth token list` shows who has one")]
    User(Name),
}
