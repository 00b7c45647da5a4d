use std::fmt;

use serde::{Deserialize, Serialize};

/// The version of the replicated state machine: its commands, their effects, and the node configs that it derives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
pub struct ClusterVersion(u32);

impl ClusterVersion {
    /// The version that every cluster starts with.
    pub const FIRST: Self = Self(1);

    /// The newest version that this program supports.
    pub const SUPPORTED: Self = Self(1);

    /// Returns the version with this number.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
