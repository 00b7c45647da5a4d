use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A map whose keys are ids.
pub(crate) type IdMap<T> = HashMap<u32, T, BuildHasherDefault<IdHasher>>;

/// Counts by id. An id that is not in the map has the count 0.
///
/// Most services use few of the many nodes and domains, so a vector for each service would be mostly zeros.
#[derive(Debug, Clone, Default)]
pub(crate) struct CountMap(IdMap<u32>);

impl CountMap {
    pub(crate) fn get(&self, key: u32) -> u32 {
        if self.0.is_empty() { 0 } else { self.0.get(&key).copied().unwrap_or(0) }
    }

    /// Adds one to the count of `key` and returns the new count.
    pub(crate) fn add(&mut self, key: u32) -> u32 {
        let count = self.0.entry(key).or_insert(0);
        *count += 1;
        *count
    }

    /// Subtracts one from the count of `key`, unless it is 0, and returns the new count.
    pub(crate) fn subtract(&mut self, key: u32) -> u32 {
        match self.0.get_mut(&key) {
            Some(count) if *count > 1 => {
                *count -= 1;
                *count
            }
            _ => {
                self.0.remove(&key);
                0
            }
        }
    }

    /// Returns the number of ids with a count above 0.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns all counts above 0, in no particular order.
    #[expect(
        clippy::disallowed_methods,
        reason = "all callers sum the counts, compare them or look up their ids, so the order does not matter"
    )]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, u32)> {
        self.0.iter().map(|(key, count)| (*key, *count))
    }
}

/// A fast hasher for IDs. They are not attacker-controlled, so one multiplication mixes them well enough.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32(u32::from(*byte));
        }
    }

    fn write_u32(&mut self, key: u32) {
        self.0 = (self.0 ^ u64::from(key)).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(20);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_up_and_down_and_never_below_zero() {
        let mut counts = CountMap::default();
        for key in [7, 7, 9] {
            counts.add(key);
        }
        assert_eq!([counts.get(7), counts.get(9), counts.get(1)], [2, 1, 0]);
        for key in [9, 9, 1] {
            counts.subtract(key);
        }
        assert_eq!([counts.get(7), counts.get(9), counts.get(1)], [2, 0, 0]);
        assert_eq!(counts.len(), 1);
    }
}
