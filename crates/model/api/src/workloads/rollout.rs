use icefield_spec::{ReplicaIndex, Revision, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{RolloutState, RolloutStatus, Stale};

/// The phase of a rollout in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutPhase {
    /// The rollout has not begun, because a dependency of the service is not ready.
    Waiting,
    /// The first replicas of the new revision must become ready: the canaries, or all replicas of a blue/green rollout.
    Trial,
    /// The first replicas are ready. The rollout waits for its bake time, or for manual promotion.
    Held,
    /// Replicas are updated a few at a time.
    #[default]
    Rolling,
    /// Discovery has switched to the new replicas. The old ones run on for a while.
    Switched,
}

/// An operator's action on a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutAction {
    /// Pause the rollout, so that it neither progresses nor rolls back.
    Pause,
    /// Resume a paused rollout.
    Resume,
    /// Promote the first replicas, so that the rollout goes on with the rest.
    Promote,
    /// Roll back to the last good revision. If the rollout is done, this is the good revision before the current one.
    Undo,
    /// Try the declared revision again after it failed or was undone.
    Retry,
    /// Restart all replicas where they are, a few at a time.
    Restart,
    /// Restart this replica as soon as the disruption budget allows it.
    RestartReplica(ReplicaIndex),
    /// Restart this replica at once.
    ForceRestartReplica(ReplicaIndex),
    /// Run this replica's container without its program, or those of all replicas, for one-off commands. It applies to the current revision.
    Hold(Option<ReplicaIndex>),
    /// End a hold, as a restart does too.
    Release,
    /// Roll back to this revision. It must still be stored, and all replicas must have been ready with it.
    UndoTo(Revision),
}

/// The restart of a replica that waits for the disruption budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueuedRestart {
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The condition that blocks it; absent if it is about to begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<crate::DisruptionWait>,
}

impl RolloutAction {
    /// Returns true if the action is allowed while no rollout is in progress.
    pub const fn is_allowed_when_idle(self) -> bool {
        matches!(
            self,
            Self::Retry
                | Self::Undo
                | Self::UndoTo(_)
                | Self::Restart
                | Self::Hold(_)
                | Self::Release
                | Self::RestartReplica(_)
                | Self::ForceRestartReplica(_)
        )
    }
}

/// The response to a [`RolloutAction`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the service being rolled out.
    pub service: ServiceName,
    /// The status of its rollout after the action.
    pub rollout: RolloutStatus,
}

/// The rollouts of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutHistory {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the service being rolled out.
    pub service: ServiceName,
    /// The last rollouts, newest first. The first one is in progress, or was the last.
    pub rollouts: Vec<RolloutEntry>,
    /// The revisions available for a rollback, newest first.
    pub kept: Vec<Revision>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// A past rollout, or the one in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutEntry {
    /// The previous revision; none for a new service.
    pub from: Option<Revision>,
    /// The new revision.
    pub to: Revision,
    /// The rollout's state or outcome.
    pub state: RolloutState,
    /// The reason for the state, if there is one to report.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The rollout's start time, in Unix milliseconds.
    pub started: Timestamp,
    /// The time when it ended, in Unix milliseconds; absent while it is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
}
