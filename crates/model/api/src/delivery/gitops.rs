use std::collections::BTreeMap;

use icefield_spec::{StackName, Millis, Name, Revision, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BranchName, CommitId, GitUrl, Line, SecretValue, StateVersion, GitLease};

/// A branch elsewhere that the cluster keeps a stack equal to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GitopsSource {
    /// The repository.
    pub url: GitUrl,
    /// The branch.
    pub branch: BranchName,
    /// The directory of the repository with the stack; empty for its top.
    #[serde(default)]
    pub directory: String,
    /// The time between two fetches.
    pub every: Millis,
    /// True if drift is undone. Otherwise it is only reported.
    pub heal: bool,
    /// The public keys of SSH or OpenPGP, one of which must have signed each new commit. Without any, no signature is needed.
    #[serde(default)]
    pub signers: Vec<String>,
    /// The secret with `USER:PASSWORD` or a private SSH key for the repository. It is in the namespace of the stack's team.
    #[serde(default)]
    pub credentials: Option<Name>,
    /// The branch that gets the cluster's own changes for review.
    #[serde(default)]
    pub review: Option<BranchName>,
    /// The values for `var()`.
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
    /// The hash of the secret in the URL of its webhook.
    pub hook: Revision,
}

impl GitopsSource {
    /// The shortest time between two fetches.
    pub const MIN_INTERVAL: Millis = Millis::new(5_000);
}

/// Begins, changes or ends the following of a branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GitopsSourceRequest {
    /// The stack; none for the fleet's.
    pub stack: Option<StackName>,
    /// The branch to follow; none to stop. The stack then stays as it is.
    pub source: Option<GitopsSource>,
}

/// A followed branch and the outcome of its last round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitopsStatus {
    /// The stack; none for the fleet's.
    pub stack: Option<StackName>,
    /// The branch.
    pub source: GitopsSource,
    /// The user with whose rights it is applied; none in a cluster without users.
    pub user: Option<Name>,
    /// The time of the next round, in milliseconds since 1970 (UTC).
    pub due: Timestamp,
    /// The lease of the server that is carrying out a round.
    pub turn: Option<GitLease>,
    /// The outcome of the last round.
    pub report: Option<SyncReport>,
}

/// The outcome of a round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SyncReport {
    /// The end of the round, in milliseconds since 1970 (UTC).
    pub at: Timestamp,
    /// The outcome.
    pub outcome: SyncOutcome,
    /// The newest commit of the branch that was fetched.
    pub fetched: Option<CommitId>,
    /// The newest commit that was applied and has become healthy.
    pub applied: Option<CommitId>,
    /// The version of the stack's last change that was compared with the commit.
    pub compared: Option<StateVersion>,
    /// The reasons of a failure, or the drift.
    pub details: Vec<Line>,
    /// The number of rounds in a row that have failed with the same commit.
    pub failures: u32,
    /// The hash of the proposals of `auto()` that were last pushed for review.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommended: Option<icefield_spec::Revision>,
}

impl SyncReport {
    /// The most lines of [`Self::details`].
    pub const MAX_DETAILS: usize = 30;
}

/// The relation between a stack and the branch that it follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SyncOutcome {
    /// The cluster is as the newest commit declares.
    InSync,
    /// The cluster was changed by other means, and this round has undone that.
    Healed,
    /// The cluster was changed by other means, and stays so.
    Drifted,
    /// The repository cannot be fetched.
    Unreachable,
    /// The newest commit was refused, could not be built, or did not become healthy.
    Failed,
}

impl SyncOutcome {
    /// Returns the words for it.
    pub const fn words(self) -> &'static str {
        match self {
            Self::InSync => "in sync",
            Self::Healed => "healed",
            Self::Drifted => "drifted",
            Self::Unreachable => "unreachable",
            Self::Failed => "failed",
        }
    }
}

/// All followed branches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitopsSources {
    /// The version of the response's format.
    pub schema: u32,
    /// The time by the leader's clock, in milliseconds since 1970 (UTC).
    pub now: Timestamp,
    /// The branches.
    pub sources: Vec<GitopsStatus>,
}

/// A step that a server's git endpoint takes for a followed branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "kebab-case", deny_unknown_fields)]
pub enum SyncStep {
    /// Makes the next round due, because a webhook was called.
    Wake {
        /// The hash of the secret in the webhook's URL.
        hook: Revision,
    },
    /// Begins a round that is due, or renews the lease on it.
    Claim {
        /// The stack.
        stack: Option<StackName>,
        /// The id of the turn.
        turn: u64,
    },
    /// Ends a round.
    Report {
        /// The stack.
        stack: Option<StackName>,
        /// The id of the turn.
        turn: u64,
        /// The outcome.
        report: SyncReport,
    },
}

/// The response to a [`SyncStep`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyncResponse {
    /// The branch, after a claim.
    pub status: Option<GitopsStatus>,
    /// The value of the secret in [`GitopsSource::credentials`], after a claim.
    pub credentials: Option<SecretValue>,
}
