use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The index of a replica within its service, counted from 0: the 3 of `web/3`.
///
/// It names a replica and does not count them. After a blue/green rollout, for example, the two replicas of a service
/// have the indexes 2 and 3.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct ReplicaIndex(u32);

impl ReplicaIndex {
    /// The lowest index: 0.
    pub const MIN: Self = Self(0);
    /// The highest index.
    pub const MAX: Self = Self(u32::MAX);

    /// Creates the index.
    pub const fn new(index: u32) -> Self {
        Self(index)
    }

    /// Returns the index as an integer.
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Returns the lowest `count` indexes in rising order.
    pub fn first(count: u32) -> impl DoubleEndedIterator<Item = Self> + Clone {
        (0..count).map(Self)
    }

    /// Returns all indexes in rising order, to search for unused ones.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..=u32::MAX).map(Self)
    }

    /// Returns true if this is one of the lowest `count` indexes.
    pub const fn is_among_first(self, count: u32) -> bool {
        self.0 < count
    }

    /// Returns true if `other` is the next higher index.
    pub fn is_followed_by(self, other: Self) -> bool {
        self.0.checked_add(1) == Some(other.0)
    }
}

impl fmt::Display for ReplicaIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for ReplicaIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ReplicaIndex {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_is_stored_as_a_plain_number() {
        let json = r#"{"2":[10],"10":[2]}"#;
        let map: BTreeMap<ReplicaIndex, Vec<ReplicaIndex>> = serde_json::from_str(json).unwrap();
        assert_eq!(map[&ReplicaIndex::new(2)], [ReplicaIndex::new(10)]);
        assert_eq!(serde_json::to_string(&map).unwrap(), json);
    }
}
