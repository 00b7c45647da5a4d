use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

/// A list truncated to its first few items, with a count of the rest. It keeps stored events and errors small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TruncatedList<T> {
    /// The first items.
    pub first: Vec<T>,
    /// The number of omitted items.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more: u64,
}

impl<T> TruncatedList<T> {
    /// The maximum number of items to retain.
    const MAX_LISTED: usize = 10;

    /// Returns true if the list is empty.
    pub fn is_empty(&self) -> bool {
        self.first.is_empty()
    }
}

impl<T> From<Vec<T>> for TruncatedList<T> {
    fn from(mut all: Vec<T>) -> Self {
        let more = all.len().saturating_sub(Self::MAX_LISTED) as u64;
        all.truncate(Self::MAX_LISTED);
        Self { first: all, more }
    }
}

impl<T: Display> Display for TruncatedList<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, item) in self.first.iter().enumerate() {
            if position > 0 {
                f.write_str(", ")?;
            }
            item.fmt(f)?;
        }
        match self.more {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_ten_items_at_most() {
        assert_eq!(TruncatedList::from(vec!["a", "b"]).to_string(), "a, b");
        let list = TruncatedList::from(vec![7; 12]);
        assert_eq!(list.to_string(), "7, 7, 7, 7, 7, 7, 7, 7, 7, 7 and 2 more");
        assert_eq!(serde_json::from_str::<TruncatedList<u8>>(&serde_json::to_string(&list).unwrap()).unwrap(), list);
    }
}
