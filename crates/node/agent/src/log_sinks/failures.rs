use std::time::{Duration, Instant};

use icefield_api::{Line, LogSinkFailure};
use icefield_spec::{Bytes, ServiceName};

use super::destination::Rejections;

/// The recent failures of a log sink, and what was last reported to the servers.
#[derive(Debug)]
pub(super) struct RecentFailures {
    current: LogSinkFailure,
    /// The time at which output was last rejected or lost.
    last: Option<Instant>,
    reported: Option<(LogSinkFailure, Instant)>,
}

impl RecentFailures {
    /// The TTL of the rejection and loss counters.
    const TTL: Duration = Duration::from_secs(3600);
    /// The rate limit for reports in which only the counters have changed.
    const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(30);

    pub(super) const fn new(sink: ServiceName) -> Self {
        Self { current: LogSinkFailure::none(sink), last: None, reported: None }
    }

    /// Sets or clears the current delivery error.
    pub(super) fn set_failure(&mut self, reason: Option<String>) {
        self.current.failure = reason.map(Line::from);
    }

    pub(super) fn add_rejections(&mut self, rejections: Rejections, now: Instant) {
        if rejections.lines > 0 {
            self.last = Some(now);
            self.current.refused += rejections.lines;
            self.current.refusal = rejections.reason.map(Line::from).or(self.current.refusal.take());
        }
    }

    /// Adds output that was deleted before it was sent, in bytes.
    pub(super) fn add_lost_bytes(&mut self, size: u64, now: Instant) {
        if size > 0 {
            self.last = Some(now);
            self.current.lost = Bytes::new(self.current.lost.get().saturating_add(size));
        }
    }

    /// Returns the failure status if it needs to be reported again.
    pub(super) fn take_update(&mut self, now: Instant) -> Option<LogSinkFailure> {
        if self.last.is_some_and(|last| now - last > Self::TTL) {
            let failure = self.current.failure.take();
            self.current = LogSinkFailure::none(self.current.sink.clone());
            self.last = None;
            self.current.failure = failure;
        }
        let is_new = match &self.reported {
            None => self.current != LogSinkFailure::none(self.current.sink.clone()),
            Some((before, _)) if *before == self.current => false,
            Some((before, at)) => {
                let kinds = |one: &LogSinkFailure| (one.failure.is_some(), one.refused > 0, one.lost.get() > 0);
                kinds(before) != kinds(&self.current) || now - *at >= Self::MIN_REPORT_INTERVAL
            }
        };
        is_new.then(|| {
            self.reported = Some((self.current.clone(), now));
            self.current.clone()
        })
    }

    /// Returns the current failure status.
    pub(super) fn current(&self) -> LogSinkFailure {
        self.current.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_reported_and_counts_are_rate_limited() {
        let mut recent = RecentFailures::new("central".parse().unwrap());
        let start = Instant::now();
        assert_eq!(recent.take_update(start), None);
        recent.set_failure(Some("connection refused".into()));
        assert_eq!(recent.take_update(start).unwrap().failure.unwrap().as_str(), "connection refused");
        assert_eq!(recent.take_update(start), None);
        recent.set_failure(None);
        recent.add_lost_bytes(5, start);
        assert_eq!(recent.take_update(start).unwrap().lost.get(), 5);
        recent.add_lost_bytes(5, start);
        assert_eq!(recent.take_update(start), None);
        assert_eq!(recent.take_update(start + RecentFailures::MIN_REPORT_INTERVAL).unwrap().lost.get(), 10);
        let later = start + RecentFailures::TTL * 2;
        assert_eq!(recent.take_update(later), Some(LogSinkFailure::none("central".parse().unwrap())));
    }
}
