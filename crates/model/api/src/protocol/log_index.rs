use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The index of an entry in the servers' Raft log.
///
/// It orders membership changes. It is not a [`crate::StateVersion`]: one entry may have several commands, or none. The default, 0,
/// precedes all changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct LogIndex(u64);

impl LogIndex {
    /// Creates an index from its number.
    pub const fn new(index: u64) -> Self {
        Self(index)
    }

    /// Returns the number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
