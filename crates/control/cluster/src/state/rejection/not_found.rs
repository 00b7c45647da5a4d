use icefield_pki::TokenId;
use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::SecretId;

/// Something that a command names and the cluster does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum NotFound {
    /// No spec was applied yet.
    #[error("no spec is in force yet; `icefield apply` puts one in force")]
    Spec,
    /// A service.
    #[error("there is no service {0}")]
    Service(ServiceName),
    /// A base whose nodes run a system.
    #[error("there is no base {0} whose nodes run a system")]
    Base(Name),
    /// A job.
    #[error("there is no job {0}")]
    Job(ServiceName),
    /// A node.
    #[error("there is no node {0}; `icefield node list` shows all nodes")]
    Node(Name),
    /// A secret.
    #[error("there is no secret {0}; `icefield secret list` shows all secrets")]
    Secret(SecretId),
    /// A join token.
    #[error("there is no join token {0}; `icefield auth join-token list` shows all join tokens")]
    JoinToken(TokenId),
    /// A person or program with a token.
    #[error("{0} has no token; `icefield auth token list` shows who has one")]
    User(Name),
}
