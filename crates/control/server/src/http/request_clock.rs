use icefield_spec::Timestamp;

/// Timestamps requests, which determines when their idempotency keys expire. A leader continues from the newest recorded timestamp and adds
/// elapsed time, so a leader whose clock is ahead of its predecessor's expires nothing early.
#[derive(Debug, Default)]
pub(crate) struct RequestClock {
    begin: Option<TermStart>,
}

/// The first timestamp of a term.
#[derive(Debug, Clone, Copy)]
struct TermStart {
    term: u64,
    timestamp: Timestamp,
    /// Time when `timestamp` was given, by this server's clock.
    at: Timestamp,
}

impl RequestClock {
    /// Returns the timestamp for `now`, or `None` if none was issued in this term yet.
    pub(crate) fn timestamp(&self, term: u64, now: Timestamp) -> Option<Timestamp> {
        let begin = self.begin.filter(|begin| begin.term == term)?;
        Some(begin.timestamp + (now - begin.at))
    }

    /// Like [`Self::timestamp`], but starts a new term at `newest`, or at `now` if no request is recorded.
    pub(crate) fn begin(&mut self, term: u64, newest: Option<Timestamp>, now: Timestamp) -> Timestamp {
        self.timestamp(term, now).unwrap_or_else(|| {
            let timestamp = newest.unwrap_or(now);
            self.begin = Some(TermStart { term, timestamp, at: now });
            timestamp
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_times_follow_the_monotonic_clock() {
        let mut first = RequestClock::default();
        let mut ahead = RequestClock::default();
        let at = Timestamp::from_millis;
        assert_eq!(first.begin(1, None, at(5_000)), at(5_000));
        assert_eq!(first.timestamp(1, at(7_000)), Some(at(7_000)));
        // The next leader's clock is an hour ahead, and it leads twice.
        assert_eq!(ahead.timestamp(2, at(3_607_000)), None);
        assert_eq!(ahead.begin(2, Some(at(7_000)), at(3_607_000)), at(7_000));
        assert_eq!(ahead.timestamp(2, at(3_608_000)), Some(at(8_000)));
        assert_eq!(ahead.begin(2, Some(at(0)), at(3_609_000)), at(9_000), "the term has begun");
        assert_eq!(first.begin(3, Some(at(9_000)), at(1_000)), at(9_000), "a clock that is behind");
        assert_eq!(ahead.timestamp(4, at(9_999_999)), None);
        assert_eq!(ahead.begin(4, Some(at(9_500)), at(9_999_999)), at(9_500));
    }
}
