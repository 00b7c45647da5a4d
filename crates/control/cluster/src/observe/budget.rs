use crate::rate_limit::{Rate, RateLimit};
use icefield_spec::{Millis, Timestamp};

/// Limits how much is written to the log because of one node's reports.
///
/// All nodes share the log and the last thousand events. A node that reports something new with every heartbeat, by
/// fault or on purpose, must not push out the events of others. At both rates together it needs more than a day for that.
#[derive(Debug, Clone)]
pub(super) struct Budget {
    events: RateLimit,
    records: RateLimit,
    /// The rate limit for unexpected changes to the node's volumes.
    pub(super) volumes: RateLimit,
    /// The rate limit for downgrades of the node's clock accuracy. Downgrades are never delayed, but upgrades wait while it is exhausted.
    pub(super) clock_downgrades: RateLimit,
    /// The number of events that were dropped since the last one that was recorded.
    dropped: u32,
}

impl Budget {
    /// The limit for events about a node's reports: drift, replicas that fail.
    const EVENT_RATE: Rate = Rate { burst: 30, refill: Millis::new(180_000) };
    /// The rate limit for node record updates: re-registrations, reconnects and system switches.
    const RECORD_RATE: Rate = Rate { burst: 20, refill: Millis::new(300_000) };
    /// The rate limit for a flapping clock grade.
    const CLOCK_DOWNGRADE_RATE: Rate = Rate { burst: 10, refill: Millis::new(300_000) };

    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            events: RateLimit::new(Self::EVENT_RATE, now),
            records: RateLimit::new(Self::RECORD_RATE, now),
            volumes: RateLimit::new(Self::RECORD_RATE, now),
            clock_downgrades: RateLimit::new(Self::CLOCK_DOWNGRADE_RATE, now),
            dropped: 0,
        }
    }

    /// Returns the event's message, with the number of events that were dropped before it; `None` if this one is dropped, too.
    pub(super) fn admit_event(&mut self, message: String, now: Timestamp) -> Option<String> {
        if !self.events.take(now) {
            self.dropped = self.dropped.saturating_add(1);
            return None;
        }
        Some(match std::mem::take(&mut self.dropped) {
            0 => message,
            dropped => format!("{message} ({dropped} earlier events of this node were dropped by the rate limit)"),
        })
    }

    /// Returns true if another change may be recorded.
    pub(super) fn may_record(&self, now: Timestamp) -> bool {
        self.records.has(now)
    }

    /// Returns the time from which another change may be recorded.
    pub(super) fn next_record(&self) -> Timestamp {
        self.records.next()
    }

    /// Counts a recorded change.
    pub(super) fn record(&mut self, now: Timestamp) {
        self.records.take(now);
    }
}
