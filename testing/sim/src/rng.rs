use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// A random number generator for one purpose. The numbers for one purpose do not depend on how many are drawn for
/// others.
#[derive(Debug, Clone)]
pub(crate) struct Rng(SmallRng);

impl Rng {
    /// Creates the generator for `purpose`, which is seeded from `seed` and `purpose`.
    pub(crate) fn new(seed: u64, purpose: &str) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&seed.to_le_bytes());
        hasher.update(purpose.as_bytes());
        let mut start = [0; 8];
        start.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        Self(SmallRng::seed_from_u64(u64::from_le_bytes(start)))
    }

    /// Returns a number in `range`.
    pub(crate) fn within(&mut self, range: Range<u64>) -> u64 {
        self.0.random_range(range)
    }

    /// Returns an index below `count`, which must not be 0.
    pub(crate) fn below(&mut self, count: usize) -> usize {
        self.0.random_range(0..count)
    }

    /// Returns true with a probability of `permille` in a thousand.
    pub(crate) fn chance(&mut self, permille: u64) -> bool {
        self.0.random_range(0..1_000) < permille
    }

    /// Returns a seed for another generator.
    pub(crate) fn seed(&mut self) -> u64 {
        self.0.random_range(0..u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_drawn_follows_from_the_seed_and_the_purpose() {
        let draw = |seed, purpose| Rng::new(seed, purpose).seed();
        assert_eq!(draw(1, "network"), draw(1, "network"));
        assert_ne!(draw(1, "network"), draw(2, "network"));
        assert_ne!(draw(1, "network"), draw(1, "disks"));
    }
}
