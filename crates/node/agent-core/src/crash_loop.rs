use std::time::Duration;

/// The consecutive failures that make a crash loop.
const CRASH_THRESHOLD: u32 = 3;
/// The uptime after which a failure starts a new count.
const STABLE_UPTIME: Duration = Duration::from_secs(300);
/// The minimum uptime to recover from a crash loop.
const MIN_RECOVERY: Duration = Duration::from_secs(10);

/// Detects crash loops. Unlike the backoff, it also counts processes that were briefly healthy.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CrashLoop {
    crashes: u32,
    /// The longest uptime among the crashed processes.
    longest: Duration,
}

impl CrashLoop {
    /// Restores the state from a persisted count of consecutive `crashes`.
    pub(crate) const fn from_failure_count(crashes: u32) -> Self {
        Self { crashes, longest: Duration::ZERO }
    }

    /// Records a crash after an uptime of `ran`.
    pub(crate) fn crash(&mut self, ran: Duration) {
        if ran >= STABLE_UPTIME {
            *self = Self::from_failure_count(1);
        } else {
            *self = Self { crashes: self.crashes.saturating_add(1), longest: self.longest.max(ran) };
        }
    }

    /// Returns the uptime at which a process counts as recovered; `None` if there is no crash loop.
    pub(crate) fn recovers_at(&self) -> Option<Duration> {
        (self.crashes >= CRASH_THRESHOLD).then(|| (self.longest * 2).clamp(MIN_RECOVERY, STABLE_UPTIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_short_runs_in_a_row_are_a_loop_until_one_lasts_longer() {
        let mut state = CrashLoop::default();
        let recoveries = [3, 3, 3, 40, 3_600, 1].map(|seconds| {
            state.crash(Duration::from_secs(seconds));
            state.recovers_at().map(|age| age.as_secs())
        });
        assert_eq!(recoveries, [None, None, Some(10), Some(80), None, None]);
    }
}
