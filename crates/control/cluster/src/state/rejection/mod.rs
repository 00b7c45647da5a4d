//! The reasons for which the state refuses a command.
//!
//! They are kept as data, because the outcomes of requests are part of the replicated state: two releases that word a
//! refusal differently still hold the same state. `Display` words a refusal for people, [`Refusal::code`] sorts it for
//! programs.

mod access;
mod git;
mod job;
mod node;
mod place;
mod restart;
mod rollout;
mod secret;
mod spec;
mod trust;
mod unknown;
mod volume;

use icefield_api::{ClusterVersion, ErrorCode, StateVersion};
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

pub use self::access::AccessRefusal;
pub use self::git::GitRefusal;
pub use self::job::JobRefusal;
pub use self::node::NodeRefusal;
pub use self::place::PlaceRefusal;
pub use self::restart::RestartRefusal;
pub use self::rollout::RolloutRefusal;
pub use self::secret::SecretRefusal;
pub use self::spec::SpecRefusal;
pub use self::trust::TrustRefusal;
pub use self::unknown::Unknown;
pub use self::volume::VolumeRefusal;

/// The reason for which the state refuses a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    /// The author may not change this.
    #[error(transparent)]
    Access(#[from] AccessRefusal),
    /// The command names something that the cluster does not have.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The command was decided from a state that is out of date.
    #[error(
        "the command was decided from version {seen} of the state, and version {basis} changed something that it depends on; \
         decide again"
    )]
    Stale {
        /// The version that the command was decided from.
        seen: StateVersion,
        /// The version that changed something it depends on.
        basis: StateVersion,
    },
    /// The spec cannot be put in force.
    #[error(transparent)]
    Spec(#[from] SpecRefusal),
    /// The placement cannot be changed like this.
    #[error(transparent)]
    Place(#[from] PlaceRefusal),
    /// The rollout cannot do this now.
    #[error(transparent)]
    Rollout(#[from] RolloutRefusal),
    /// The service or replica cannot be restarted now.
    #[error(transparent)]
    Restart(#[from] RestartRefusal),
    /// The node cannot do this now.
    #[error(transparent)]
    Node(#[from] NodeRefusal),
    /// The job cannot do this now.
    #[error(transparent)]
    Job(#[from] JobRefusal),
    /// The volumes cannot be released, used or removed now.
    #[error(transparent)]
    Volume(#[from] VolumeRefusal),
    /// The secret cannot be changed now.
    #[error(transparent)]
    Secret(#[from] SecretRefusal),
    /// The cluster's trust cannot be changed like this.
    #[error(transparent)]
    Trust(#[from] TrustRefusal),
    /// The repository or the followed branch cannot be changed like this.
    #[error(transparent)]
    Git(#[from] GitRefusal),
    /// Not all servers support the command yet.
    #[error(
        "this change needs cluster version {required}, but the cluster is at version {current}; upgrade all servers \
         (`icefield upgrade`), and check that all are reachable (`icefield member list`)"
    )]
    NeedsUpgrade {
        /// The version that the command needs.
        required: ClusterVersion,
        /// The cluster's version.
        current: ClusterVersion,
    },
}

impl Refusal {
    /// Returns the kind of error that a client is told.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Access(_) => ErrorCode::Forbidden,
            Self::Unknown(_) => ErrorCode::NotFound,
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
    fn refusals_are_data_in_the_state() {
        let refusal = Refusal::from(Unknown::Service(name("api")));
        let text = serde_json::to_string(&refusal).unwrap();
        assert_eq!(text, r#"{"unknown":{"service":"api"}}"#);
        assert_eq!(serde_json::from_str::<Refusal>(&text).unwrap(), refusal);
        assert_eq!(refusal.code(), ErrorCode::NotFound);
    }
}
