//! Rolling upgrades: the one mechanism that lets servers and agents of different releases work together.
//!
//! Each of them reports [`ClusterVersion::SUPPORTED`], and the leader raises [`State::cluster_version`] to the lowest of these.
//! A command enters the log only once the cluster has reached its [`Command::required_version`], and node configs are derived as that
//! version derives them. `tests/decisions/replay.rs` fails for a change that takes effect without a new version.

use icefield_api::ClusterVersion;
use icefield_spec::{Name, Spec};

use crate::state::{Command, Effect, Rejection, State};

/// The cluster has moved on to a version that this binary does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at version {0}, but this icefield supports only version {supported}; upgrade this server",
    supported = ClusterVersion::SUPPORTED
)]
pub struct UnsupportedVersion(ClusterVersion);

/// Returns the lowest cluster version whose servers and agents understand all that `spec` uses.
pub fn required_version(_spec: &Spec) -> ClusterVersion {
    // Each field that is added after the first release gets a line here.
    ClusterVersion::FIRST
}

impl Command {
    /// Returns the lowest cluster version whose servers all understand this command, including its payload.
    pub fn required_version(&self) -> ClusterVersion {
        // No wildcard, so that a new command does not compile until it has a version.
        match self {
            Self::Apply { spec, .. } => required_version(spec),
            Self::Declare { spec, .. } => required_version(spec),
            Self::Repository { .. }
            | Self::SetGitopsSource { .. }
            | Self::Round { .. }
            | Self::Evacuate { .. }
            | Self::RevertEvacuation { .. }
            | Self::Place { .. }
            | Self::Register { .. }
            | Self::Lease { .. }
            | Self::Node { .. }
            | Self::Rollout { .. }
            | Self::RolloutAction { .. }
            | Self::Scale { .. }
            | Self::Autoscale { .. }
            | Self::Resize { .. }
            | Self::GrantSizes { .. }
            | Self::Risks { .. }
            | Self::Traffic { .. }
            | Self::Restart { .. }
            | Self::Clocks { .. }
            | Self::Base { .. }
            | Self::System { .. }
            | Self::Closure { .. }
            | Self::Job { .. }
            | Self::Rebalance { .. }
            | Self::Release { .. }
            | Self::Note { .. }
            | Self::Notified { .. }
            | Self::Silence { .. }
            | Self::Trust { .. }
            | Self::Secret { .. }
            | Self::DisasterRecovery { .. }
            | Self::Upgrade { .. }
            | Self::Condition { .. }
            | Self::Volume { .. }
            | Self::Backup { .. }
            | Self::Audit { .. } => ClusterVersion::FIRST,
        }
    }
}

impl State {
    /// Checks that `command` may be proposed. Applying it is too late for this check: an older server cannot even parse it.
    ///
    /// # Errors
    /// The command needs a newer cluster version.
    pub fn check_required_version(&self, command: &Command) -> Result<(), Rejection> {
        let required = command.required_version();
        if required > self.cluster_version {
            return Err(Rejection::NeedsUpgrade { required, current: self.cluster_version });
        }
        Ok(())
    }

    /// Checks that this binary may continue from this state.
    ///
    /// # Errors
    /// The cluster version is newer than [`ClusterVersion::SUPPORTED`], so this server would diverge from the others.
    pub fn check_supported(&self) -> Result<(), UnsupportedVersion> {
        if self.cluster_version > ClusterVersion::SUPPORTED {
            return Err(UnsupportedVersion(self.cluster_version));
        }
        Ok(())
    }

    pub(in crate::state) fn upgrade(&mut self, to: ClusterVersion) -> Effect {
        if to <= self.cluster_version {
            return Effect::Nothing;
        }
        self.cluster_version = to;
        // The new version may derive any config differently.
        let nodes: Vec<Name> = self.nodes.keys().cloned().collect();
        self.refresh_node_configs(&nodes);
        Effect::Basis
    }
}
