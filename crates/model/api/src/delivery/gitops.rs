use std::collections::BTreeMap;

use icefield_spec::{Millis, Name, Revision, SecretName, StackName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BranchName, CommitId, GitLease, GitUrl, Line, SecretValue, StateVersion, TagPattern};

/// A branch of an external git repository that the cluster keeps a stack in sync with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GitopsSource {
    /// The URL of the git repository.
    pub url: GitUrl,
    /// The git branch to sync from.
    pub branch: BranchName,
    /// The tags to sync from instead of the branch. The one with the highest version is applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<TagPattern>,
    /// The stack's directory within the repository; empty for the root.
    #[serde(default)]
    pub directory: String,
    /// The polling interval.
    pub interval: Millis,
    /// True to revert drift automatically (self-heal). Otherwise drift is only reported.
    pub heal: bool,
    /// The public keys of SSH or OpenPGP, one of which must have signed each new commit. Without any, no signature is needed.
    #[serde(default)]
    pub signers: Vec<String>,
    /// The secret with `USER:PASSWORD` or a private SSH key for the repository. It is in the namespace of the stack's team.
    #[serde(default)]
    pub credentials: Option<SecretName>,
    /// The branch to which changes made in the cluster are pushed for review.
    #[serde(default)]
    pub review: Option<BranchName>,
    /// The values for `var()`.
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
    /// The hash of the secret in the URL of its webhook.
    pub hook: Revision,
}

impl GitopsSource {
    /// The minimum time between two fetches.
    pub const MIN_INTERVAL: Millis = Millis::new(5_000);

    /// Describes the followed ref for messages: `branch main` or `tag v1.*`.
    pub fn describe_ref(&self) -> String {
        match &self.tag {
            Some(pattern) => format!("tag {pattern}"),
            None => format!("branch {}", self.branch),
        }
    }
}

/// Creates, updates or removes the GitOps source of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GitopsSourceRequest {
    /// The stack; none for the fleet's.
    pub stack: Option<StackName>,
    /// The source to sync from; none to stop syncing and leave the stack as it is.
    pub source: Option<GitopsSource>,
}

/// A GitOps source and the outcome of its last sync.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitopsStatus {
    /// The stack; none for the fleet's.
    pub stack: Option<StackName>,
    /// The git branch to sync from.
    pub source: GitopsSource,
    /// The user with whose permissions it is applied; none in a cluster without users.
    pub user: Option<Name>,
    /// The time of the next sync, in Unix milliseconds.
    pub due: Timestamp,
    /// The lease of the server that is running a sync.
    pub ticket: Option<GitLease>,
    /// The outcome of the last sync.
    pub report: Option<SyncReport>,
}

/// The outcome of a GitOps sync.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SyncReport {
    /// The time when the sync finished, in Unix milliseconds.
    pub at: Timestamp,
    /// The result of the sync.
    pub outcome: SyncOutcome,
    /// The newest commit of the branch that was fetched.
    pub fetched: Option<CommitId>,
    /// The newest commit that was applied and has become healthy.
    pub applied: Option<CommitId>,
    /// The version of the stack's last change that was compared with the commit.
    pub compared: Option<StateVersion>,
    /// The reasons of a failure, or the drift.
    pub details: Vec<Line>,
    /// The number of consecutive failed syncs of the same commit.
    pub failures: u32,
    /// The hash of the `auto()` recommendations that were last pushed for review.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommended: Option<icefield_spec::Revision>,
}

impl SyncReport {
    /// The maximum number of lines of [`Self::details`].
    pub const MAX_DETAILS: usize = 30;
}

/// The sync status of a stack relative to its GitOps source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SyncOutcome {
    /// The cluster matches the latest commit.
    InSync,
    /// The cluster had drifted, and this sync reverted the drift.
    Healed,
    /// The cluster has drifted, and was left as it is.
    Drifted,
    /// The repository cannot be fetched.
    Unreachable,
    /// The newest commit was rejected, could not be built, or did not become healthy.
    Failed,
}

impl SyncOutcome {
    /// Returns a human-readable label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::InSync => "in sync",
            Self::Healed => "healed",
            Self::Drifted => "drifted",
            Self::Unreachable => "unreachable",
            Self::Failed => "failed",
        }
    }
}

/// All GitOps sources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitopsSources {
    /// The schema version of the response.
    pub schema: u32,
    /// The time by the leader's clock, in Unix milliseconds.
    pub now: Timestamp,
    /// The status of each GitOps source.
    pub sources: Vec<GitopsStatus>,
}

/// A step of a GitOps sync, requested by a server's git endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "kebab-case", deny_unknown_fields)]
pub enum SyncStep {
    /// Triggers a sync, because a webhook was called.
    Wake {
        /// The hash of the secret in the webhook's URL.
        hook: Revision,
    },
    /// Starts a sync that is due, or renews its lease.
    Claim {
        /// The stack being synced.
        stack: Option<StackName>,
        /// The lease ID.
        ticket: u64,
    },
    /// Finishes a sync.
    Report {
        /// The stack being synced.
        stack: Option<StackName>,
        /// The lease ID.
        ticket: u64,
        /// The result of the sync.
        report: SyncReport,
    },
}

/// The response to a [`SyncStep`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyncResponse {
    /// The source and its status, after a claim.
    pub status: Option<GitopsStatus>,
    /// The value of the secret in [`GitopsSource::credentials`], after a claim.
    pub credentials: Option<SecretValue>,
}
