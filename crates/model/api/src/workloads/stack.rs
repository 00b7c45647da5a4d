use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{ServiceName, Spec, StackName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BranchName, CommitId, HistoryEntry, Line, StateVersion};

/// The stack that an apply replaces, if that is not the fleet's. A spec without services, jobs and log sinks removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Stack {
    /// The stack's name.
    pub name: StackName,
    /// The commit that the spec was made from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<CommitId>,
    /// The first line of that commit's message. Without it, that of an earlier release of the commit is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Line>,
    /// The values that `var()` had. They are kept for the next push.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// True if the current release failed or is being rolled back, so that no later rollback returns to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdraws: bool,
}

impl Stack {
    /// The maximum size in bytes of the names and values of [`Self::variables`] together.
    pub const MAX_VARIABLES_BYTES: usize = 16 << 10;

    /// Creates the stack `name` for a spec that comes from no commit.
    pub const fn new(name: StackName) -> Self {
        Self { name, commit: None, message: None, variables: BTreeMap::new(), withdraws: false }
    }
}

/// An applied version of a stack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Release {
    /// The release's version, time, author and changed services.
    pub entry: HistoryEntry,
    /// The git commit that the release was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<CommitId>,
    /// The first line of that commit's message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Line>,
    /// The branch of the cluster's repository that the commit was pushed to; absent if the release came another way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<BranchName>,
    /// The values that `var()` had.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// True if the release failed or was rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
    /// The release's services, jobs and log sinks.
    pub spec: Arc<Spec>,
}

impl Release {
    /// Returns the rollback target: the newest good release whose spec differs from the current one, which is the first of `releases`.
    pub fn previous(releases: &[Self]) -> Option<&Self> {
        let (current, earlier) = releases.split_first()?;
        earlier.iter().find(|release| !release.withdrawn && release.spec != current.spec)
    }
}

/// The releases of a stack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Releases {
    /// The schema version of the response.
    pub schema: u32,
    /// The latest releases, the current one first. Empty if the stack does not exist.
    pub releases: Vec<Release>,
}

impl Releases {
    /// Returns the rollback target; see [`Release::previous`].
    pub fn previous(&self) -> Option<&Release> {
        Release::previous(&self.releases)
    }
}

/// The stacks that a user may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stacks {
    /// The schema version of the response.
    pub schema: u32,
    /// The stacks by repository, each repository's production first.
    pub stacks: Vec<StackStatus>,
}

/// A stack with its current release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StackStatus {
    /// The stack's name.
    pub name: StackName,
    /// The version, time and author of the release.
    pub entry: HistoryEntry,
    /// The commit that the release was built from.
    pub commit: Option<CommitId>,
    /// The first line of that commit's message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Line>,
    /// The branch of the cluster's repository that the commit was pushed to.
    pub branch: Option<BranchName>,
    /// The version of the release that a rollback would apply.
    pub previous: Option<StateVersion>,
    /// The release's services.
    pub services: Vec<ServiceName>,
    /// The release's jobs.
    pub jobs: Vec<ServiceName>,
}

/// Applies the previous release of a stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StackRollback {
    /// The version of the release to withdraw. The request is rejected if another release is current.
    pub from: StateVersion,
}
