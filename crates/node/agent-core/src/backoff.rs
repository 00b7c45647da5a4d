use std::time::Duration;

use icefield_spec::RestartPolicy;

/// The timeouts and intervals of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timings {
    /// The time that a replica without a health check must have run to count as healthy.
    pub healthy_after: Duration,
    /// The uptime after which a start counts as successful, even if the replica was never healthy. It affects the backoff of the
    /// [`RestartPolicy`].
    pub min_uptime: Duration,
    /// A replica that was healthy for this long has its failure count reset.
    pub reset_backoff_after: Duration,
    /// The debounce interval for config file updates.
    pub file_debounce: Duration,
    /// The time after applying a generation from which a crash is no longer blamed on it.
    pub stable_after: Duration,
    /// The time to wait for a newer generation before reapplying the one that the previous agent crashed on.
    pub wait_for_newer: Duration,
    /// The interval at which SIGKILL, or the cancellation of a start, is repeated until it works.
    pub kill_retry_interval: Duration,
    /// The interval between heartbeats until a server sets another.
    pub heartbeat: Duration,
    /// The long-poll timeout for a new generation.
    pub wait: Duration,
    /// The delay before a failed request to the servers is retried.
    pub retry: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            healthy_after: Duration::from_millis(500),
            min_uptime: Duration::from_secs(10),
            reset_backoff_after: Duration::from_secs(2),
            file_debounce: Duration::from_millis(500),
            stable_after: Duration::from_secs(10),
            wait_for_newer: Duration::from_secs(10),
            kill_retry_interval: Duration::from_secs(5),
            heartbeat: Duration::from_millis(250),
            wait: Duration::from_secs(60),
            retry: Duration::from_millis(250),
        }
    }
}

/// The restart backoff of a replica, based on its consecutive failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Backoff {
    failures: u32,
    /// True if the replica had started successfully before the current streak of failures.
    had_started: bool,
}

impl Backoff {
    /// Restores the state from a persisted count of consecutive `failures`.
    pub(crate) const fn from_failure_count(failures: u32) -> Self {
        Self { failures, had_started: false }
    }

    /// Counts a failure and returns the delay before the next start. `had_started` is true if the replica had started successfully.
    pub(crate) fn fail(&mut self, had_started: bool, policy: &RestartPolicy) -> Duration {
        if self.failures == 0 {
            self.had_started = had_started;
        }
        self.failures = self.failures.saturating_add(1);
        policy.backoff_after(self.failures, self.had_started).duration()
    }

    /// Returns the number of consecutive failures.
    pub(crate) const fn failures(&self) -> u32 {
        self.failures
    }

    pub(crate) fn reset(&mut self) {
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
        let pauses = [true, true, false].map(|had_started| backoff.fail(had_started, &policy).as_millis());
        assert_eq!((pauses, backoff.failures()), ([0, 100, 200], 3));
        backoff.reset();
        assert_eq!([false, true].map(|had_started| backoff.fail(had_started, &policy).as_millis()), [100, 200]);
    }
}
