use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::Hash;

/// Open connections, grouped by their owner.
#[derive(Debug)]
pub(crate) struct ConnectionGroups<K, T> {
    groups: HashMap<K, Group<T>>,
    /// The owners by [`Group::rank`], so that a full listener does not search thousands of groups for each new connection.
    ranking: BTreeMap<Rank, K>,
    count: usize,
}

/// The connections of one owner, with their numbers.
#[derive(Debug)]
struct Group<T> {
    /// The connections that may be idle, the oldest first.
    candidates: VecDeque<(u64, T)>,
    /// The connections that an eviction has found busy. Later ones do not look at them again.
    skipped: BTreeMap<u64, T>,
}

/// The number of a group's candidates, and the number of the oldest. The highest rank is evicted first.
type Rank = (usize, Reverse<u64>);

impl<T> Group<T> {
    fn size(&self) -> usize {
        self.candidates.len() + self.skipped.len()
    }

    fn rank(&self) -> Option<Rank> {
        self.candidates.front().map(|(number, _)| (self.candidates.len(), Reverse(*number)))
    }

    fn add_candidate(&mut self, number: u64, connection: T) {
        let at = self.candidates.partition_point(|(other, _)| *other < number);
        self.candidates.insert(at, (number, connection));
    }

    /// Removes and returns the oldest candidate if `try_evict` accepts it, and otherwise skips it.
    fn evict_oldest(&mut self, try_evict: impl Fn(&T) -> bool) -> Option<T> {
        let (number, connection) = self.candidates.pop_front()?;
        if try_evict(&connection) {
            return Some(connection);
        }
        self.skipped.insert(number, connection);
        None
    }
}

impl<K: Eq + Hash + Clone, T> ConnectionGroups<K, T> {
    pub(crate) fn new() -> Self {
        Self { groups: HashMap::new(), ranking: BTreeMap::new(), count: 0 }
    }

    /// Returns the number of connections.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the number of an owner's connections.
    pub(crate) fn count_of(&self, key: &K) -> usize {
        self.groups.get(key).map_or(0, Group::size)
    }

    /// Adds a connection with this number, which must be unique. Older connections have lower numbers.
    pub(crate) fn insert(&mut self, key: &K, number: u64, connection: T) {
        let empty = || Group { candidates: VecDeque::with_capacity(1), skipped: BTreeMap::new() };
        self.groups.entry(key.clone()).or_insert_with(empty);
        self.change(key, |group| {
            group.add_candidate(number, connection);
            None
        });
    }

    /// Removes a connection. Returns `None` if it is no longer here.
    pub(crate) fn remove(&mut self, key: &K, number: u64) -> Option<T> {
        self.change(key, |group| match group.candidates.binary_search_by_key(&number, |(other, _)| *other) {
            Ok(at) => group.candidates.remove(at).map(|(_, connection)| connection),
            Err(_) => group.skipped.remove(&number),
        })
    }

    /// Makes a skipped connection a candidate for eviction again.
    pub(crate) fn restore(&mut self, key: &K, number: u64) {
        if let Some(connection) = self.remove(key, number) {
            self.insert(key, number, connection);
        }
    }

    /// Removes and returns the oldest candidate that `try_evict` accepts, from the group with the most, if that has more than `fair`.
    ///
    /// Dropping from the longest queue is a known way to share a buffer fairly (Suter, Lakshman, Stiliadis, Choudhury,
    /// "Buffer management schemes for supporting TCP in gigabit routers with per-flow queueing", 1999).
    pub(crate) fn evict(&mut self, fair: usize, try_evict: impl Fn(&T) -> bool) -> Option<T> {
        loop {
            let (_, key) = self.ranking.last_key_value().filter(|((size, _), _)| *size > fair)?;
            if let Some(evicted) = self.change(&key.clone(), |group| group.evict_oldest(&try_evict)) {
                return Some(evicted);
            }
        }
    }

    /// Removes and returns the oldest of an owner's candidates that `try_evict` accepts.
    pub(crate) fn evict_from(&mut self, key: &K, try_evict: impl Fn(&T) -> bool) -> Option<T> {
        self.change(key, |group| (0..group.candidates.len()).find_map(|_| group.evict_oldest(&try_evict)))
    }

    /// Changes a group if it exists, and updates the ranking and the count. Returns the connection that `change` has removed.
    fn change(&mut self, key: &K, change: impl FnOnce(&mut Group<T>) -> Option<T>) -> Option<T> {
        let group = self.groups.get_mut(key)?;
        if let Some(before) = group.rank() {
            self.ranking.remove(&before);
        }
        self.count -= group.size();
        let removed = change(group);
        self.count += group.size();
        self.ranking.extend(group.rank().map(|rank| (rank, key.clone())));
        if group.size() == 0 {
            self.groups.remove(key);
        }
        removed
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
            groups.insert(&key, number as u64, number);
        }
        assert_eq!(groups.evict(3, |_| true), None, "nobody has more than three");
        assert_eq!(groups.evict(0, |_| true), Some(1));
        assert_eq!(groups.evict(0, |_| true), Some(0), "of two that have as many, the one that came first");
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
            groups.insert(&u8::MAX, 0, u8::MAX);
            for (number, key) in arrivals.into_iter().enumerate() {
                if groups.count() == SLOTS {
                    let evicted = groups.evict(0, |_| true);
                    prop_assert_ne!(evicted, Some(u8::MAX));
                }
                groups.insert(&key, number as u64 + 1, key);
                prop_assert!(groups.count() <= SLOTS);
            }
            prop_assert_eq!(groups.remove(&u8::MAX, 0), Some(u8::MAX));
        }
    }
}
