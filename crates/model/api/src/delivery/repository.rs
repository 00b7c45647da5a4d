use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_pki::SigningRequest;
use icefield_spec::{Millis, Name, RepositoryName, StorePath, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BranchName, CommitId, Role, SecretValue, SshKey, StateVersion, TagName};

/// A git repository hosted by the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repository {
    /// The user whose push created the repository: `user anna`.
    pub creator: String,
    /// The commit of each branch.
    pub branches: BTreeMap<BranchName, CommitId>,
    /// The object of each tag: a commit, or the annotated tag of one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<TagName, CommitId>,
    /// The packs with its objects, oldest first.
    pub packs: Vec<StoredPack>,
    /// The commits whose parents are missing, because they were pushed from shallow clones.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shallow: BTreeSet<CommitId>,
    /// The queued pushes. The first one holds the write lock.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queue: Vec<GitLease>,
    /// The branch update whose deployment is still in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_update: Option<PendingBranchUpdate>,
    /// The output of the last pushes, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<Arc<PushLog>>,
}

/// The output of the build and the rollout of one pushed branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushLog {
    /// The time when the push ended, in Unix milliseconds.
    pub at: Timestamp,
    /// The user who pushed: `user anna`.
    pub by: String,
    /// The pushed branch.
    pub branch: BranchName,
    /// The pushed commit.
    pub commit: CommitId,
    /// True if the push was accepted.
    pub succeeded: bool,
    /// The end of the output, of at most [`Self::MAX_BYTES`].
    pub text: String,
}

impl PushLog {
    /// The maximum length of the text. Every server holds it in memory.
    pub const MAX_BYTES: usize = 16 << 10;
    /// The number of logs that a repository keeps.
    pub const KEPT: usize = 5;

    /// Shortens `text` to its last whole lines that fit.
    pub fn truncate(text: &mut String) {
        if let Some(excess) = text.len().checked_sub(Self::MAX_BYTES).filter(|excess| *excess > 0) {
            let start = text.ceil_char_boundary(excess);
            text.drain(..text[start..].find('\n').map_or(start, |end| start + end + 1));
        }
    }
}

/// A commit that is deployed before its branch moves. It lets the leader undo a push that was interrupted in between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingBranchUpdate {
    /// The ID of the push's lease.
    pub ticket: u64,
    /// The branch being updated.
    pub branch: BranchName,
    /// The environment part of the branch's stack name; none for `main`.
    pub environment: Option<Name>,
    /// The commit; none if the branch is deleted.
    pub to: Option<CommitId>,
    /// The cluster state version at which the branch update began.
    pub since: StateVersion,
}

/// A pack of git objects, stored as a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredPack {
    /// The package. It has the pack and its index.
    pub path: StorePath,
    /// The package's size in bytes.
    pub bytes: u64,
    /// The user whose storage quota the packfile counts towards: `user anna`.
    pub by: String,
}

/// The lease of a queued push or a running sync. It expires unless renewed, so a crashed server blocks others only briefly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitLease {
    /// A random number that its holder has chosen.
    pub id: u64,
    /// The expiry, in Unix milliseconds.
    pub until: Timestamp,
}

impl GitLease {
    /// The lease TTL.
    pub const LEASE: Millis = Millis::new(20_000);
}

/// An idempotent change to a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RepositoryChange {
    /// The ID of the push's lease.
    pub ticket: u64,
    /// The operation to apply to the repository.
    pub step: RepositoryStep,
}

/// A step of a push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "kebab-case", deny_unknown_fields)]
pub enum RepositoryStep {
    /// Enqueues the push, and creates the repository if it does not exist.
    Enter,
    /// Renews the push's lease.
    Renew,
    /// Leaves the queue. A repository without branches is removed with the last push.
    Leave,
    /// Adds a packfile of git objects to the repository.
    Store {
        /// The package with the pack.
        path: StorePath,
        /// The packfile size in bytes.
        bytes: u64,
        /// True if it has everything that is still needed, and so replaces all other packs.
        replaces: bool,
        /// The commits of the repository whose parents are missing.
        shallow: BTreeSet<CommitId>,
    },
    /// Begins a [`PendingBranchUpdate`].
    Try {
        /// The branch being updated.
        branch: BranchName,
        /// The environment part of the branch's stack name; none for `main`.
        environment: Option<Name>,
        /// The commit; none to delete the branch.
        to: Option<CommitId>,
    },
    /// Resolves the pending update of a push that lost its lease. If its commit is applied, the branch moves there.
    Settle,
    /// Adds a [`PushLog`].
    Record {
        /// The pushed branch.
        branch: BranchName,
        /// The pushed commit.
        commit: CommitId,
        /// True if the push was accepted.
        succeeded: bool,
        /// The output.
        text: String,
    },
    /// Creates, moves or deletes a tag.
    Tag {
        /// The tag being updated.
        tag: TagName,
        /// The tag's new object; none to delete the tag.
        to: Option<CommitId>,
    },
    /// Creates, moves or deletes a branch.
    Move {
        /// The branch being updated.
        branch: BranchName,
        /// The branch's new commit; none to delete the branch.
        to: Option<CommitId>,
    },
}

/// The repositories that a user may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repositories {
    /// The schema version of the response.
    pub schema: u32,
    /// The repositories by name.
    pub repositories: BTreeMap<RepositoryName, Repository>,
}

/// A credential presented to a server's git endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GitCredential {
    /// A user's public key.
    SshKey(SshKey),
    /// A user's token.
    Token(SecretValue),
}

/// The user that a [`GitCredential`] belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitUser {
    /// The user's name.
    pub name: Name,
    /// The user's role.
    pub role: Role,
    /// The namespaces that the user may change; all if empty.
    pub namespaces: BTreeSet<Name>,
}

impl GitUser {
    /// The prefix of the bearer token with which a server impersonates a user. The user's name follows.
    pub const IMPERSONATION_PREFIX: &str = "acting-for.";
}

/// The secret from which the git endpoints of all servers derive their SSH host key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostKeySeed {
    /// The secret's value.
    pub seed: SecretValue,
}

/// A request for the HTTPS certificate of a git endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GitCertificateRequest {
    /// The public key.
    pub request: SigningRequest,
}

/// The HTTPS certificate of a git endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitCertificate {
    /// The certificate, as PEM text.
    pub certificate: String,
}

/// The first line of a session with a node that builds for a git endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BuildSessionRequest {
    /// The team whose code is built.
    pub team: Name,
}
