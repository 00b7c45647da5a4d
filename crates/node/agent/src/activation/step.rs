use icefield_api::SystemState;
use serde::{Deserialize, Serialize};

/// A step in activating a system. It is persisted before its action is executed, and the action is idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    /// Fetch the whole system into the store.
    Fetch,
    /// Verify the hashes of all its store paths.
    Verify,
    /// Wait until the node is drained and may reboot.
    AwaitDrain,
    /// Set the profile to the system.
    SetProfile,
    /// Switch to the system, or make it the boot default.
    Switch,
    /// Reboot the machine.
    Reboot,
    /// Wait until the node has been healthy for a while.
    Confirm,
    /// The system is active and confirmed.
    Active,
    /// Set the profile back to the previous system.
    RestoreProfile,
    /// Switch back to the previous system, or make it the boot default.
    SwitchBack,
    /// Wait until a server is reachable again, which the new system has prevented.
    AwaitContact,
    /// Reboot into the previous system.
    RebootBack,
    /// The previous system is active again.
    RolledBack,
    /// The system was never switched to, or the node could not roll back.
    Failed,
}

impl Step {
    /// Returns the state that is reported to the servers.
    pub(super) const fn state(self) -> SystemState {
        match self {
            Self::Fetch | Self::Verify => SystemState::Fetching,
            Self::AwaitDrain => SystemState::NeedsReboot,
            Self::SetProfile | Self::Switch => SystemState::Switching,
            Self::Reboot => SystemState::Rebooting,
            Self::Confirm => SystemState::Confirming,
            Self::Active => SystemState::Active,
            Self::RestoreProfile | Self::SwitchBack | Self::AwaitContact | Self::RebootBack => SystemState::RollingBack,
            Self::RolledBack => SystemState::RolledBack,
            Self::Failed => SystemState::Failed,
        }
    }

    /// True if nothing on the machine has been changed yet.
    pub(super) const fn is_pre_switch(self) -> bool {
        matches!(self, Self::Fetch | Self::Verify | Self::AwaitDrain)
    }

    /// True if the machine has been changed, but that is neither confirmed nor reverted yet.
    pub(super) const fn is_unconfirmed(self) -> bool {
        matches!(self, Self::SetProfile | Self::Switch | Self::Reboot | Self::Confirm)
    }

    /// Returns a description of the step for messages.
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Fetch => "fetching the system",
            Self::Verify => "verifying the system",
            Self::AwaitDrain => "waiting to be drained",
            Self::SetProfile => "setting the profile",
            Self::Switch => "switching",
            Self::Reboot => "rebooting",
            Self::Confirm => "confirming",
            Self::Active => "running the system",
            Self::RestoreProfile => "restoring the profile",
            Self::SwitchBack => "switching back",
            Self::AwaitContact => "waiting for a server after the rollback",
            Self::RebootBack => "rebooting to roll back",
            Self::RolledBack => "rolled back",
            Self::Failed => "failed",
        }
    }
}
