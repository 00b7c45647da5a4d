//! The reasons for which the state rejects a command.
//!
//! They are stored as structured data, because request outcomes are part of the replicated state: two releases that word a rejection
//! differently must still hold the same state. `Display` gives the message, and [`Rejection::code`] the API error code.

mod access;
mod backup;
mod git;
mod job;
mod node;
mod not_found;
mod place;
mod restart;
mod rollout;
mod secret;
mod spec;
mod trust;
mod volume;

use icefield_api::{ClusterVersion, ErrorCode, StateVersion};
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

pub use self::access::AccessRejection;
pub use self::backup::BackupRejection;
pub use self::git::GitRejection;
pub use self::job::JobRejection;
pub use self::node::NodeRejection;
pub use self::not_found::NotFound;
pub use self::place::PlaceRejection;
pub use self::restart::RestartRejection;
pub use self::rollout::RolloutRejection;
pub use self::secret::SecretRejection;
pub use self::spec::SpecRejection;
pub use self::trust::TrustRejection;
pub use self::volume::VolumeRejection;

/// The reason why the state rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    /// The author may not change this.
    #[error(transparent)]
    Access(#[from] AccessRejection),
    /// The command references an object that does not exist.
    #[error(transparent)]
    NotFound(#[from] NotFound),
    /// The command was decided from a state that is out of date.
    #[error(
        "conflict: the command is based on state version {seen}, but version {basis} changed its inputs; try again"
    )]
    Stale {
        /// The version that the command was decided from.
        seen: StateVersion,
        /// The version that changed something it depends on.
        basis: StateVersion,
    },
    /// The spec cannot be applied.
    #[error(transparent)]
    Spec(#[from] SpecRejection),
    /// The placement change is invalid.
    #[error(transparent)]
    Place(#[from] PlaceRejection),
    /// The operation is invalid in the rollout's current state.
    #[error(transparent)]
    Rollout(#[from] RolloutRejection),
    /// The service or replica cannot be restarted now.
    #[error(transparent)]
    Restart(#[from] RestartRejection),
    /// The operation is invalid in the node's current state.
    #[error(transparent)]
    Node(#[from] NodeRejection),
    /// The operation is invalid in the job's current state.
    #[error(transparent)]
    Job(#[from] JobRejection),
    /// The volumes cannot be released, used or removed now.
    #[error(transparent)]
    Volume(#[from] VolumeRejection),
    /// A command on backups was rejected.
    #[error(transparent)]
    Backup(#[from] BackupRejection),
    /// The secret cannot be changed now.
    #[error(transparent)]
    Secret(#[from] SecretRejection),
    /// The certificate, token or CA change is invalid.
    #[error(transparent)]
    Trust(#[from] TrustRejection),
    /// The change to a repository or GitOps source is invalid.
    #[error(transparent)]
    Git(#[from] GitRejection),
    /// Not all servers support the command yet.
    #[error(
        "this change needs cluster version {required}, but the cluster is at version {current}; upgrade all machines \
         (`icefield cluster upgrade`), and check that all are reachable (`icefield cluster member list`)"
    )]
    NeedsUpgrade {
        /// The version that the command needs.
        required: ClusterVersion,
        /// The cluster's version.
        current: ClusterVersion,
    },
}

impl Rejection {
    /// Returns the API error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Access(_) => ErrorCode::Forbidden,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::Spec(refusal) => refusal.code(),
            Self::Rollout(refusal) => refusal.code(),
            Self::Trust(refusal) => refusal.code(),
            Self::Git(refusal) => refusal.code(),
            Self::Stale { .. }
            | Self::Place(_)
            | Self::Restart(_)
            | Self::Node(_)
            | Self::Job(_)
            | Self::Volume(_)
            | Self::Backup(_)
            | Self::Secret(_)
            | Self::NeedsUpgrade { .. } => ErrorCode::Conflict,
        }
    }
}

/// Joins names for a message: `a, b, c`.
fn names<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    names.into_iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::name;

    #[test]
    fn rejections_are_data_in_the_state() {
        let refusal = Rejection::from(NotFound::Service(name("api")));
        let text = serde_json::to_string(&refusal).unwrap();
        assert_eq!(text, r#"{"not-found":{"service":"api"}}"#);
        assert_eq!(serde_json::from_str::<Rejection>(&text).unwrap(), refusal);
        assert_eq!(refusal.code(), ErrorCode::NotFound);
    }
}
