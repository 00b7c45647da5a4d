//! Truncated exponential backoff, with "equal jitter" (Brooker, "Exponential Backoff And Jitter", 2015).
//!
//! A [`Backoff`] keeps no count and runs no loop, unlike the crates for retries. So the replicated state can use it too, with the failures
//! that it has recorded.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

/// A delay that doubles with each retry, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a backoff from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the time to wait after `retries` earlier retries, with jitter.
    pub fn delay(self, retries: u32) -> Duration {
        jitter(self.exact_delay(retries))
    }

    /// Like [`Self::delay`], without jitter: for pure code, and for times that a user has chosen or is told.
    pub fn exact_delay(self, retries: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(retries)).min(self.max)
    }
}

/// Returns a random time between half of `time` and all of it, so that machines which failed together do not retry together.
pub fn jitter(time: Duration) -> Duration {
    time / 2 + (time / 2).mul_f64(random_fraction())
}

/// Returns a random number from 0 to 1. It is not fit for secrets.
pub fn random_fraction() -> f64 {
    RandomState::new().hash_one(0) as f64 / u64::MAX as f64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    #[test]
    fn the_delay_doubles_up_to_the_maximum() {
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|retries| BACKOFF.exact_delay(retries).as_secs()), [1, 2, 4, 5, 5]);
    }

    #[test]
    fn jitter_spreads_the_delays_over_their_upper_half() {
        let seconds: BTreeSet<u64> = (0..1_000).map(|_| BACKOFF.delay(2).as_secs()).collect();
        assert_eq!(Vec::from_iter(seconds), [2, 3]);
    }
}
