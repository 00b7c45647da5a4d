use icefield_api::ErrorCode;
use icefield_spec::{Bytes, StackName};
use serde::{Deserialize, Serialize};

/// The reason why a change to a repository or GitOps source is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum GitRejection {
    /// The lease of a push or sync has expired, or another one is ahead in the queue.
    #[error("the lock expired because this server lost contact with the others; try again")]
    LockLost,
    /// Too many pushes wait for the repository.
    #[error("too many pushes are queued for this repository; try again later")]
    QueueFull,
    /// The user has reached the repository quota.
    #[error("quota of {limit} repositories reached; delete all branches of a repository to remove it")]
    Repositories {
        /// The quota that would be exceeded.
        limit: u32,
    },
    /// The user's pushes would exceed the storage quota.
    #[error(
        "storage quota exceeded: your repositories would use {needed} of {limit}; delete branches, or ask an operator"
    )]
    Storage {
        /// The size with this push.
        needed: Bytes,
        /// The quota that would be exceeded.
        limit: Bytes,
    },
    /// The repository has reached the branch limit.
    #[error("limit of {limit} branches per repository reached; delete some")]
    Branches {
        /// The maximum number of branches per repository.
        limit: u32,
    },
    /// The repository has reached the tag limit.
    #[error("limit of {limit} tags per repository reached; delete some, or push with --no-follow-tags")]
    Tags {
        /// The maximum number of tags per repository.
        limit: u32,
    },
    /// The team has reached the stack quota.
    #[error("the team's quota of {limit} stacks is reached; delete a branch that is no longer needed")]
    Stacks {
        /// The quota that would be exceeded.
        limit: u32,
    },
    /// The stack has no GitOps source.
    #[error("{} has no GitOps source; `icefield gitops` lists all sources", StackName::describe(.0.as_ref()))]
    NoGitopsSource(Option<StackName>),
}

impl GitRejection {
    /// Returns the API error code.
    pub(super) const fn code(&self) -> ErrorCode {
        match self {
            Self::Storage { .. } => ErrorCode::TooLarge,
            Self::NoGitopsSource(_) => ErrorCode::NotFound,
            _ => ErrorCode::Conflict,
        }
    }
}
