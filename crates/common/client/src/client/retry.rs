use std::time::{Duration, Instant};

use icefield_backoff::Backoff;

/// Exponential backoff with jitter, up to a deadline.
#[derive(Debug)]
pub(super) struct Retry {
    until: Instant,
    retries: u32,
}

impl Retry {
    /// The backoff, unless a server sends `Retry-After`.
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

    /// Creates the backoff for a request that may be retried until `until`.
    pub(super) fn new(until: Instant) -> Self {
        Self { until, retries: 0 }
    }

    /// Returns the delay before the next attempt, or `None` after the deadline. `retry_after` is the server's `Retry-After`. `random`, from 0 to
    /// 1, is the jitter against a thundering herd.
    pub(super) fn backoff(&mut self, now: Instant, retry_after: Option<Duration>, random: f64) -> Option<Duration> {
        let backoff = match retry_after {
            // Never retry earlier than `Retry-After`.
            Some(retry_after) => retry_after.mul_f64(1.0 + random / 2.0),
            None => Self::BACKOFF.exact_delay(self.retries).mul_f64(0.5 + random / 2.0),
        };
        self.retries += 1;
        (now + backoff < self.until).then_some(backoff)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_until_the_deadline() {
        let mut now = Instant::now();
        let end = now + Duration::from_secs(10);
        let mut retry = Retry::new(end);
        let mut delays = Vec::new();
        while let Some(backoff) = retry.backoff(now, None, 1.0) {
            now += backoff;
            delays.push(backoff.as_millis());
        }
        assert_eq!(delays[..6], [50, 100, 200, 400, 800, 1_000]);
        assert!(now <= end && delays.len() < 20);
        assert_eq!(Retry::new(now).backoff(now, None, 0.0), None);
    }

    #[test]
    fn retry_after_is_honoured() {
        let now = Instant::now();
        let retry_after = Some(Duration::from_secs(1));
        let mut retry = Retry::new(now + Duration::from_secs(10));
        assert_eq!(retry.backoff(now, retry_after, 0.0), retry_after);
        assert_eq!(retry.backoff(now, retry_after, 1.0), Some(Duration::from_millis(1_500)));
        assert_eq!(Retry::new(now + Duration::from_millis(900)).backoff(now, retry_after, 0.0), None);
    }
}
