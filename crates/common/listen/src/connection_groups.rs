use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

/// Open connections, grouped by their owner. Each group is sorted by age, the oldest first.
#[derive(Debug)]
pub(crate) struct ConnectionGroups<K, T> {
    groups: HashMap<K, Vec<(u64, T)>>,
    /// The owners by [`rank`], so that a full listener does not search thousands of groups for each new connection.
    ranking: BTreeMap<Rank, K>,
    count: usize,
}

/// The size of a group and the number of its oldest connection. The highest rank is evicted first.
type Rank = (usize, Reverse<u64>);

fn rank<T>(group: &[(u64, T)]) -> Option<Rank> {
    group.first().map(|(number, _)| (group.len(), Reverse(*number)))
}

impl<K: Eq + Hash + Clone, T> ConnectionGroups<K, T> {
    pub(crate) fn new() -> Self {
        Self { groups: HashMap::new(), ranking: BTreeMap::new(), count: 0 }
    }

    /// Returns the number of connections.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Adds a connection with this number, which must be unique and the newest of its group.
    pub(crate) fn insert(&mut self, key: K, number: u64, connection: T) {
        let group = self.groups.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1));
        if let Some(before) = rank(group) {
            self.ranking.remove(&before);
        }
        group.push((number, connection));
        self.ranking.extend(rank(group).map(|rank| (rank, key)));
        self.count += 1;
    }

    /// Removes a connection. Returns `None` if it is no longer here.
    pub(crate) fn remove(&mut self, key: &K, number: u64) -> Option<T> {
        let group = self.groups.get_mut(key)?;
        let at = group.iter().position(|(other, _)| *other == number)?;
        self.ranking.remove(&rank(group)?);
        let (_, connection) = group.remove(at);
        self.ranking.extend(rank(group).map(|rank| (rank, key.clone())));
        if group.is_empty() {
            self.groups.remove(key);
        }
        self.count -= 1;
        Some(connection)
    }

    /// Removes and returns the oldest connection of the largest group, if that group has more than `fair` connections.
    ///
    /// Dropping from the longest queue is a known way to share a buffer fairly (Suter, Lakshman, Stiliadis, Choudhury,
    /// "Buffer management schemes for supporting TCP in gigabit routers with per-flow queueing", 1999).
    pub(crate) fn evict(&mut self, fair: usize) -> Option<T> {
        let (&(_, Reverse(oldest)), key) = self.ranking.last_key_value().filter(|((size, _), _)| *size > fair)?;
        self.remove(&key.clone(), oldest)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_largest_group_gives_way_with_its_oldest() {
        let mut groups = ConnectionGroups::new();
        for (number, key) in ["a", "b", "b", "c", "b", "a"].into_iter().enumerate() {
            groups.insert(key, number as u64, number);
        }
        assert_eq!(groups.evict(3), None, "nobody has more than three");
        assert_eq!(groups.evict(0), Some(1));
        assert_eq!(groups.evict(0), Some(0), "of two that have as many, the one that came first");
        assert_eq!(groups.remove(&"c", 3), Some(3));
        assert_eq!(groups.remove(&"c", 3), None);
        assert_eq!(groups.count(), 3);
    }

    proptest! {
        /// A connection of a small group stays, however many connections others open.
        #[test]
        fn a_large_group_cannot_push_others_out(arrivals in prop::collection::vec(0_u8..4, 1..200)) {
            const SLOTS: usize = 8;
            let mut groups = ConnectionGroups::new();
            groups.insert(u8::MAX, 0, u8::MAX);
            for (number, key) in arrivals.into_iter().enumerate() {
                if groups.count() == SLOTS {
                    let evicted = groups.evict(0);
                    prop_assert_ne!(evicted, Some(u8::MAX));
                }
                groups.insert(key, number as u64 + 1, key);
                prop_assert!(groups.count() <= SLOTS);
            }
            prop_assert_eq!(groups.remove(&u8::MAX, 0), Some(u8::MAX));
        }
    }
}
