use icefield_spec::{ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sets a service's number of replicas without changing the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleRequest {
    /// The replica count; none to clear the override.
    pub replicas: Option<u32>,
    /// True to scale even if some replicas fit on no node. Otherwise that is rejected.
    #[serde(default)]
    pub allow_unplaced: bool,
}

/// A replica count override. It lasts until the declared count changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Scale {
    /// The number of replicas.
    pub replicas: u32,
    /// The declared replica count when the override was set.
    pub declared: u32,
    /// The time the replica count was overridden, in Unix milliseconds.
    pub at: Timestamp,
    /// The user or client that overrode the replica count: `user anna`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// The number of replicas of a service after a [`ScaleRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScaleResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the scaled service.
    pub service: ServiceName,
    /// The number of replicas.
    pub replicas: u32,
    /// The override, if the count differs from the declared one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<Scale>,
}

/// A service of a planned file whose number of replicas is overridden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedScale {
    /// The name of the scaled service.
    pub service: ServiceName,
    /// The manual override of the replica count.
    pub scale: Scale,
    /// The replica count in the planned spec. If it differs from [`Scale::declared`], the apply clears the override.
    pub file: u32,
}

impl PlannedScale {
    /// Returns true if applying the file ends the override.
    pub const fn clears_override(&self) -> bool {
        self.file != self.scale.declared
    }
}
