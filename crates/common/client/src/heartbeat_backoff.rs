use std::time::Duration;

use icefield_api::HeartbeatReply;
use icefield_backoff::{Backoff, jitter, random_fraction};

/// The timing of an agent's heartbeats while servers fail or are overloaded.
///
/// In a small fleet an agent retries immediately, because its lease is short. In a large one it backs off with jitter, so that agents which
/// lost their server together do not reconnect together.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatBackoff {
    /// The node's lease duration, from the last heartbeat response.
    lease: Option<Duration>,
    /// True if the servers request a short heartbeat interval, which indicates a small fleet.
    is_small_fleet: bool,
    /// The time left on the node's lease when the next heartbeat is due.
    slack: Duration,
    /// The number of consecutive attempts that failed due to server overload.
    overload_count: u32,
}

impl HeartbeatBackoff {
    /// The minimum and maximum response timeout.
    const RESPONSE_TIMEOUT: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(8));
    /// The maximum backoff, unless the fleet is known to be small.
    const MAX_BACKOFF: Duration = Duration::from_secs(15);
    /// The timeout while the lease is not known. It allows for a handshake and a registration that both have to queue.
    const INITIAL_TIMEOUT: Duration = Duration::from_secs(3);
    /// The backoff after the first failure.
    const MIN_BACKOFF: Duration = Duration::from_millis(500);

    /// Returns true if the heartbeat `interval` is short enough to indicate a small fleet.
    pub fn is_frequent(interval: Duration) -> bool {
        interval <= Self::MIN_BACKOFF
    }

    /// Records a successful heartbeat.
    pub fn record_success(&mut self, reply: &HeartbeatReply) {
        let lease = reply.fence.map_or(reply.lease, |fence| fence.min(reply.lease));
        *self = Self {
            lease: Some(lease.duration()),
            is_small_fleet: Self::is_frequent(reply.interval.duration()) || reply.fence.is_some(),
            slack: lease.duration().saturating_sub(reply.interval.duration()),
            overload_count: 0,
        };
    }

    /// Returns the timeout of the next heartbeat: a quarter of the lease, so that every server can be tried before that expires.
    /// In a large fleet it grows with each failure, because then the servers are more likely slow than gone.
    pub fn timeout(&self) -> Duration {
        let first = self.lease.map_or(Self::INITIAL_TIMEOUT, |lease| lease / 4);
        (first * if self.is_small_fleet { 1 } else { self.overload_count + 1 })
            .clamp(Self::RESPONSE_TIMEOUT.0, Self::RESPONSE_TIMEOUT.1)
    }

    /// Returns true if the agent should fail over after the current attempt times out. If the lease allows it, each server gets two
    /// attempts: under overload all servers are slow, and new connections only add load.
    pub fn should_fail_over(&self) -> bool {
        self.slack < Self::RESPONSE_TIMEOUT.1 * 5 / 2 || self.overload_count % 2 == 1
    }

    /// Returns the time from the start of a failed attempt to the next one. `is_busy` is false if no server listens at all, because
    /// then attempts cost nothing.
    pub fn failed(&mut self, is_busy: bool) -> Duration {
        self.overload_count = if is_busy { (self.overload_count + 1).min(16) } else { 0 };
        let longest = match self.lease {
            Some(lease) if self.is_small_fleet => lease / 4,
            _ => Self::MAX_BACKOFF,
        };
        let first = Self::MIN_BACKOFF.max(self.lease.unwrap_or_default() / 8);
        Backoff::new(first, longest).delay(self.overload_count.saturating_sub(1))
    }

    /// Returns a random delay for a new agent's first sample, given the heartbeat `interval`: zero in a small fleet, up to two minutes in
    /// the largest. After a power outage, this lets servers handle registrations first.
    pub fn sample_delay(interval: Duration) -> Duration {
        (interval.saturating_sub(Self::MIN_BACKOFF) * 4).mul_f64(random_fraction())
    }

    /// Like [`Self::sample_delay`], for the first certificate and trust bundle report: up to ten minutes.
    pub fn certificate_delay(interval: Duration) -> Duration {
        Self::sample_delay(interval) * 5
    }

    /// Returns the minimum long-poll time for node configs and endpoints: up to five minutes.
    pub fn long_poll(interval: Duration) -> Duration {
        jitter((interval * 15).min(Duration::from_secs(300)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use icefield_plan::GenerationNumber;
    use icefield_spec::Millis;

    use super::*;

    /// Returns the backoff after a response with these times, in milliseconds.
    fn record_success(interval: u64, lease: u64) -> HeartbeatBackoff {
        let mut backoff = HeartbeatBackoff::default();
        backoff.record_success(&HeartbeatReply {
            generation: GenerationNumber::NONE,
            interval: Millis::new(interval),
            lease: Millis::new(lease),
            fence: None,
            unknown: false,
            no_quorum: false,
            endpoints: BTreeMap::new(),
            trust: None,
            servers: None,
            watch: None,
            time: None,
            leader: None,
        });
        backoff
    }

    /// Returns the maximum time from a due heartbeat until the agent asks another server, and the attempts until then.
    fn until_it_leaves(mut backoff: HeartbeatBackoff) -> (Duration, u32) {
        let mut spent = Duration::ZERO;
        let mut attempts = 0;
        loop {
            let time_limit = backoff.timeout();
            let leaves = backoff.should_fail_over();
            spent += time_limit.max(backoff.failed(true));
            attempts += 1;
            if leaves {
                return (spent, attempts);
            }
        }
    }

    #[test]
    fn failover_happens_before_the_lease_expires() {
        for (interval, lease, attempts) in
            [(500, 2_000, 1), (10_000, 21_000, 1), (20_000, 41_000, 2), (30_000, 61_000, 2)]
        {
            for _ in 0..100 {
                let (spent, made) = until_it_leaves(record_success(interval, lease));
                assert!(spent < Duration::from_millis(lease - interval), "{spent:?} of {lease} ms");
                assert_eq!(made, attempts);
            }
        }
        assert_eq!(until_it_leaves(HeartbeatBackoff::default()).1, 1, "a new agent may be one of a small fleet");
    }

    #[test]
    fn only_a_large_fleet_puts_off_its_first_requests() {
        let longest =
            |delay: fn(Duration) -> Duration, interval| (0..100).map(|_| delay(interval)).max().unwrap().as_secs();
        assert_eq!(longest(HeartbeatBackoff::certificate_delay, Duration::from_millis(500)), 0);
        assert!((60..120).contains(&longest(HeartbeatBackoff::sample_delay, Duration::from_secs(30))));
        assert!((150..=300).contains(&longest(HeartbeatBackoff::long_poll, Duration::from_secs(30))));
    }
}
