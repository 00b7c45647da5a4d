use icefield_api::ErrorCode;
use icefield_spec::{Bytes, StackName};
use serde::{Deserialize, Serialize};

/// The reason for which a repository or a followed branch is not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum GitRejection {
    /// The lease of a push or a round has ended, or another one comes first.
    #[error("it has lost its turn, because its server did not reach the others for a while; try again")]
    LockLost,
    /// Too many pushes wait for the repository.
    #[error("too many pushes wait for this repository; try again later")]
    QueueFull,
    /// The user has as many repositories as allowed.
    #[error("you have {limit} repositories, which is your quota; one goes when its last branch is deleted")]
    Repositories {
        /// The quota.
        limit: u32,
    },
    /// The user's pushes would take up more than allowed.
    #[error("your repositories would take up {needed}, and your quota is {limit}; delete branches, or ask an operator")]
    Storage {
        /// The size with this push.
        needed: Bytes,
        /// The quota.
        limit: Bytes,
    },
    /// The repository has as many branches as allowed.
    #[error("a repository has at most {limit} branches; delete some")]
    Branches {
        /// The limit.
        limit: u32,
    },
    /// The team has as many stacks as allowed.
    #[error("the team has {limit} stacks, which is its quota; delete a branch that is no longer needed")]
    Stacks {
        /// The quota.
        limit: u32,
    },
    /// The stack follows no branch.
    #[error("{} follows no branch; `icefield gitops` lists those that do", StackName::describe(.0.as_ref()))]
    NoGitopsSource(Option<StackName>),
}

impl GitRejection {
    /// Returns the kind of error that a client is told.
    pub(super) const fn code(&self) -> ErrorCode {
        match self {
            Self::Storage { .. } => ErrorCode::TooLarge,
            Self::NoGitopsSource(_) => ErrorCode::NotFound,
            _ => ErrorCode::Conflict,
        }
    }
}
