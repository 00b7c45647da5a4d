use icefield_spec::{Millis, Timestamp};
use std::collections::BTreeMap;

/// A rate limit (a token bucket): allows a burst, and then one event per interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RateLimit {
    rate: Rate,
    tokens: u32,
    /// The time of the last refill.
    since: Timestamp,
}

/// The burst and the rate of [`RateLimits`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The bucket capacity.
    pub burst: u32,
    /// The interval at which one token is added.
    pub refill: Millis,
}

impl RateLimit {
    /// Creates a full bucket.
    pub(crate) const fn new(rate: Rate, now: Timestamp) -> Self {
        Self { rate, tokens: rate.burst, since: now }
    }

    /// Returns true if an event is allowed at `now`.
    pub(crate) fn has(&self, now: Timestamp) -> bool {
        self.tokens > 0 || now - self.since >= self.rate.refill
    }

    /// Returns the time at which the next token is available.
    pub(crate) fn next(&self) -> Timestamp {
        if self.tokens > 0 { self.since } else { self.since + self.rate.refill }
    }

    /// Returns true if the bucket has refilled completely.
    pub(crate) fn is_full(&self, now: Timestamp) -> bool {
        let missing = u64::from(self.rate.burst - self.tokens);
        now - self.since >= self.rate.refill * missing
    }

    /// Returns true if an event is allowed at `now`, and counts it.
    pub(crate) fn take(&mut self, now: Timestamp) -> bool {
        let more = (now - self.since).get() / self.rate.refill.get();
        let refilled = u64::from(self.tokens).saturating_add(more);
        if refilled >= u64::from(self.rate.burst) {
            self.tokens = self.rate.burst;
            self.since = now.max(self.since);
        } else {
            self.tokens += u32::try_from(more).unwrap_or(u32::MAX);
            self.since += self.rate.refill * more;
        }
        let allowed = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        allowed
    }
}

/// A rate limit (a token bucket) for each key.
#[derive(Debug)]
pub struct RateLimits<K> {
    rate: Rate,
    /// The buckets that are not full.
    buckets: BTreeMap<K, RateLimit>,
    /// The bucket count that triggers the next sweep of full buckets. Sweeping on every insert would take quadratic time.
    sweep_at: usize,
}

impl<K: Ord + Clone> RateLimits<K> {
    /// Creates limits with the same rate for every key.
    pub const fn new(rate: Rate) -> Self {
        Self { rate, buckets: BTreeMap::new(), sweep_at: 0 }
    }

    /// Returns true if an event is allowed for `key` at `now`.
    pub fn has(&self, key: &K, now: Timestamp) -> bool {
        self.buckets.get(key).is_none_or(|limit| limit.has(now))
    }

    /// Returns true if an event is allowed for `key` at `now`, and counts it.
    pub fn take(&mut self, key: &K, now: Timestamp) -> bool {
        if self.buckets.len() >= self.sweep_at && !self.buckets.contains_key(key) {
            self.buckets.retain(|_, limit| !limit.is_full(now));
            self.sweep_at = 2 * self.buckets.len();
        }
        self.buckets.entry(key.clone()).or_insert_with(|| RateLimit::new(self.rate, now)).take(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::time;

    #[test]
    fn allows_a_burst_and_then_one_in_a_while() {
        let mut limit = RateLimit::new(Rate { burst: 3, refill: Millis::new(1_000) }, time(500));
        let taken = |limit: &mut RateLimit, now| (0..10).filter(|_| limit.take(now)).count();
        assert_eq!(taken(&mut limit, time(500)), 3);
        assert!(!limit.has(time(1_499)) && limit.has(time(1_500)));
        assert_eq!(taken(&mut limit, time(1_499)), 0, "asking in vain puts nothing off");
        assert_eq!(taken(&mut limit, time(1_500)), 1);
        assert_eq!(taken(&mut limit, time(3_900)), 2);
        assert_eq!(taken(&mut limit, time(4_500)), 1, "a part of the time is not lost");
        assert!(!limit.is_full(time(7_499)) && limit.is_full(time(7_500)));
        assert_eq!(taken(&mut limit, Timestamp::MAX), 3);
        assert_eq!(taken(&mut limit, time(0)), 0, "a clock that goes back gives nothing");
    }

    #[test]
    fn limits_are_per_key_and_idle_keys_are_dropped() {
        let mut limits = RateLimits::new(Rate { burst: 1, refill: Millis::new(1_000) });
        assert_eq!(["a", "a", "b"].map(|key| limits.take(&key, time(0))), [true, false, true]);
        assert!(limits.take(&"c", time(1_000)));
        assert_eq!(limits.buckets.len(), 1);
    }
}
