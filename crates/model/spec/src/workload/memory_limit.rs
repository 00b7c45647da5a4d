use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Unit};

/// The memory that a replica may use before it is OOM-killed. Larger limits compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemoryLimit {
    /// A fixed amount.
    AtMost(Bytes),
    /// All the memory that is free on its node.
    Unlimited,
}

impl MemoryLimit {
    /// Returns the amount; `None` if there is no limit.
    pub const fn bytes(self) -> Option<Bytes> {
        match self {
            Self::AtMost(bytes) => Some(bytes),
            Self::Unlimited => None,
        }
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(bytes) => bytes.fmt(f),
            Self::Unlimited => f.pad("unlimited"),
        }
    }
}

impl Unit {
    /// Returns the memory limit that applies: the declared one, or else the request. `None` if it is unlimited.
    pub fn max_memory(&self) -> Option<Bytes> {
        self.memory_limit.map_or(Some(self.memory), MemoryLimit::bytes)
    }

    /// True if a replica may use more memory than is reserved for it.
    pub fn is_burstable(&self) -> bool {
        let min_request = self.auto_memory().map_or(self.memory, |bounds| bounds.min);
        self.memory_limit.is_some_and(|limit| limit > MemoryLimit::AtMost(min_request))
    }
}
