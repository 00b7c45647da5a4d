use icefield_spec::{Millis, Revision};
use serde::{Deserialize, Serialize};

use crate::count::count;
use crate::state::RolloutTarget;

/// A step of a rollout, or of a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutEvent {
    /// The first rollout of a service started.
    First {
        /// The revision being rolled out.
        to: Revision,
    },
    /// A rollout started.
    Started {
        /// The previous revision; `None` for bases.
        from: Option<Revision>,
        /// The new version.
        to: RolloutTarget,
    },
    /// A failed or undone rollout was retried.
    Retried {
        /// The service revision or NixOS system that the rollout or rollback targets.
        to: RolloutTarget,
    },
    /// The dependencies of the service are ready, so its first replicas start.
    Begun,
    /// The new version is healthy, and the rollout is baking or awaiting promotion.
    Held {
        /// The bake time; `None` if it awaits manual promotion.
        wait: Option<Millis>,
    },
    /// The new version is healthy, and the rollout continues.
    Continued,
    /// A blue/green rollout switched to the new replicas.
    Switched {
        /// The number of new replicas.
        replicas: u32,
        /// The revision of the new replicas.
        revision: Revision,
    },
    /// All replicas or nodes have the new version.
    Done {
        /// The number of replicas or nodes.
        count: u64,
        /// The service revision or NixOS system that the rollout or rollback targets.
        version: RolloutTarget,
    },
    /// All replicas or nodes have the earlier version again.
    RolledBack {
        /// The number of replicas or nodes.
        count: u64,
        /// The service revision or NixOS system that the rollout or rollback targets.
        version: RolloutTarget,
    },
    /// A rollout failed.
    Failed {
        /// The version that failed.
        version: RolloutTarget,
        /// The reason for the failure.
        reason: String,
        /// The rollback target; `None` if there is no rollback.
        back_to: Option<RolloutTarget>,
    },
    /// A user paused the rollout.
    Paused,
    /// A user resumed the rollout.
    Resumed,
    /// A user promoted the rollout.
    Promoted,
    /// A user undid the rollout.
    Undone {
        /// The version that was undone.
        version: RolloutTarget,
        /// The rollback target.
        back_to: RolloutTarget,
    },
    /// A restart of all replicas started.
    RestartStarted {
        /// The number of replicas.
        replicas: u64,
    },
    /// All replicas were restarted.
    Restarted {
        /// The number of replicas.
        replicas: u64,
    },
    /// A restart failed.
    RestartFailed {
        /// The reason for the failure.
        reason: String,
    },
}

impl RolloutEvent {
    pub(super) fn message(&self) -> String {
        match self {
            Self::First { to } => format!("first rollout started: revision {}", to.short()),
            Self::Started { from: Some(from), to } => {
                format!("rollout started: revision {} → {}", from.short(), to.short())
            }
            Self::Started { from: None, to } => format!("rollout started: {}", named(to)),
            Self::Retried { to } => format!("rollout retried: {}", named(to)),
            Self::Begun => "rollout unblocked: its dependencies are ready".into(),
            Self::Held { wait: Some(time) } => format!("rollout baking for {time}: the new version is healthy"),
            Self::Held { wait: None } => "rollout awaiting promotion: the new version is healthy".into(),
            Self::Continued => "rollout promoted automatically: the new version is healthy".into(),
            Self::Switched { replicas, revision } => {
                format!("switched to {} at revision {}", count((*replicas).into(), "new replica"), revision.short())
            }
            Self::Done { count, version } => format!("rollout done: {}", counted(*count, version)),
            Self::RolledBack { count, version } => format!("rolled back: {} again", counted(*count, version)),
            Self::Failed { version, reason, back_to: Some(back_to) } => {
                format!("rollout of {} failed: {reason}; rolling back to {}", named(version), back_to.short())
            }
            Self::Failed { version, reason, back_to: None } => {
                format!("rollout of {} failed: {reason}", named(version))
            }
            Self::Paused => "rollout paused".into(),
            Self::Resumed => "rollout resumed".into(),
            Self::Promoted => "rollout promoted".into(),
            Self::Undone { version, back_to } => {
                format!("rollout of {} undone; rolling back to {}", named(version), back_to.short())
            }
            Self::RestartStarted { replicas } => format!("restart of {} started", count(*replicas, "replica")),
            Self::Restarted { replicas } => format!("restarted: {}", count(*replicas, "replica")),
            Self::RestartFailed { reason } => format!("restart failed: {reason}"),
        }
    }
}

/// Formats a version. A system's name needs no prefix.
fn named(version: &RolloutTarget) -> String {
    match version {
        RolloutTarget::Revision(revision) => format!("revision {}", revision.short()),
        RolloutTarget::System(system) => system.short(),
    }
}

/// Describes how many replicas or nodes have a version.
fn counted(number: u64, version: &RolloutTarget) -> String {
    match version {
        RolloutTarget::Revision(revision) => {
            format!("{} at revision {}", count(number, "replica"), revision.short())
        }
        RolloutTarget::System(system) => format!("{} with {}", count(number, "node"), system.short()),
    }
}
