use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A version of the replicated state: the number of the command that led to it.
///
/// Every server gives a command the same number, and numbers increase. So a version also identifies what its command applied, such as a
/// spec in `icefield cluster history`. The default, 0, is the empty state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct StateVersion(u64);

impl StateVersion {
    /// Creates the version that the command with this number leads to.
    pub const fn new(command: u64) -> Self {
        Self(command)
    }

    /// Returns the number of the command.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the version that the next command leads to.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for StateVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for StateVersion {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}
