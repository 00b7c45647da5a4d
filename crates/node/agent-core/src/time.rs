use std::time::Duration;

/// A monotonic timestamp: the duration since an arbitrary epoch.
pub type Moment = Duration;

/// Rounds `latest` down to a multiple of `interval`.
///
/// Aligning periodic tasks this way coalesces the agent's wake-ups.
pub fn align_down(latest: Moment, interval: Duration) -> Moment {
    let over = latest.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    latest.saturating_sub(Duration::from_nanos(u64::try_from(over).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_never_late_and_less_than_one_interval_early() {
        let ms = Duration::from_millis;
        for (latest, interval, expected) in
            [(1_000, 1_000, 1_000), (1_999, 1_000, 1_000), (2_300, 500, 2_000), (700, 1_000, 0)]
        {
            assert_eq!(align_down(ms(latest), ms(interval)), ms(expected));
        }
        assert_eq!(align_down(ms(700), Duration::ZERO), ms(700), "what is due all the time is due now");
    }
}
