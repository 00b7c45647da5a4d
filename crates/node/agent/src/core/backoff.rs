use std::time::Duration;

use icefield_spec::RestartPolicy;

/// The durations that control an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timings {
    /// The time that a replica without a health check must have run to count as healthy.
    pub healthy_after: Duration,
    /// A replica that ran for this long, or was ever healthy, has worked; see [`RestartPolicy::backoff_after`].
    pub min_uptime: Duration,
    /// A replica that was healthy for this long has its failure count reset.
    pub reset_backoff_after: Duration,
    /// The pause before a replica is restarted that has taken a port of another one, which needs it first.
    pub port_hijack_delay: Duration,
    /// Changes within this time are written to replicas' files together.
    pub file_debounce: Duration,
    /// The delay per index when a changed file requires restarts: the replica with index `i` waits `i` times this.
    pub restart_stagger: Duration,
    /// An agent that still runs this long after it applied a generation did not crash because of it.
    pub stable_after: Duration,
    /// The time that an agent asks for a newer generation before it reapplies the one that the previous agent crashed on.
    pub wait_for_newer: Duration,
    /// The interval at which SIGKILL, or the cancellation of a start, is repeated until it works.
    pub kill_retry_interval: Duration,
    /// The interval between heartbeats until a server sets another.
    pub heartbeat: Duration,
    /// The time that one request waits for a new generation (long polling).
    pub wait: Duration,
    /// The pause after a request that no server answered.
    pub retry: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            healthy_after: Duration::from_millis(500),
            min_uptime: Duration::from_secs(10),
            reset_backoff_after: Duration::from_secs(2),
            port_hijack_delay: Duration::from_secs(60),
            file_debounce: Duration::from_millis(500),
            restart_stagger: Duration::from_secs(2),
            stable_after: Duration::from_secs(10),
            wait_for_newer: Duration::from_secs(10),
            kill_retry_interval: Duration::from_secs(5),
            heartbeat: Duration::from_millis(250),
            wait: Duration::from_secs(60),
            retry: Duration::from_millis(250),
        }
    }
}

/// Counts how often in a row a replica has failed, to compute the pause before its next start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Backoff {
    failures: u32,
    /// True if the replica worked before the first of these failures.
    worked: bool,
}

impl Backoff {
    /// Creates the state after `failures` in a row that an earlier agent has counted.
    pub(super) const fn after(failures: u32) -> Self {
        Self { failures, worked: false }
    }

    /// Counts a failure and returns the pause before the next start. `worked` is true if the replica worked before it failed.
    pub(super) fn fail(&mut self, worked: bool, policy: &RestartPolicy) -> Duration {
        if self.failures == 0 {
            self.worked = worked;
        }
        self.failures = self.failures.saturating_add(1);
        policy.backoff_after(self.failures, self.worked).duration()
    }

    /// Returns the number of failures in a row.
    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_before_the_first_failure_counts_until_a_reset() {
        let policy = RestartPolicy::default();
        let mut backoff = Backoff::default();
        let pauses = [true, true, false].map(|worked| backoff.fail(worked, &policy).as_millis());
        assert_eq!((pauses, backoff.failures()), ([0, 100, 200], 3));
        backoff.reset();
        assert_eq!([false, true].map(|worked| backoff.fail(worked, &policy).as_millis()), [100, 200]);
    }
}
