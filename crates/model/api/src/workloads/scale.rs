use icefield_spec::{ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sets a service's number of replicas without changing the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleRequest {
    /// The number; none to return to the file's number.
    pub replicas: Option<u32>,
    /// True to scale even if some replicas fit on no node. Otherwise that is rejected.
    #[serde(default)]
    pub allow_unplaced: bool,
}

/// A number of replicas that overrides the file's. It lasts until the number in the file changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Scale {
    /// The number of replicas.
    pub replicas: u32,
    /// The file's number at the time when it was set.
    pub declared: u32,
    /// The time when it was set, in Unix milliseconds.
    pub at: Timestamp,
    /// The user or program that set it: `user anna`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// The number of replicas of a service after a [`ScaleRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScaleResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The service.
    pub service: ServiceName,
    /// The number of replicas.
    pub replicas: u32,
    /// The override, if the number is not the file's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<Scale>,
}

/// A service of a planned file whose number of replicas is overridden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedScale {
    /// The service.
    pub service: ServiceName,
    /// The override.
    pub scale: Scale,
    /// The number in the planned file. If it differs from [`Scale::declared`], the apply ends the override.
    pub file: u32,
}

impl PlannedScale {
    /// Returns true if applying the file ends the override.
    pub const fn ends(&self) -> bool {
        self.file != self.scale.declared
    }
}
