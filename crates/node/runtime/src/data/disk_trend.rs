//! Predicts a full disk from its usage and its growth.

use std::collections::VecDeque;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The usage in percent from which a disk is reported, and below which that ends.
const HIGH_USAGE: u64 = 85;
const NORMAL_USAGE: u64 = 83;
/// The number of consecutive periods in which the usage must have grown. A single download is no trend.
const PERIODS: u32 = 4;
/// The length of a period, the time within which its growth must fill the disk, and the words for that.
const HORIZONS: [(Duration, Duration, &str); 2] = [
    (MINUTE, Duration::from_secs(30 * 60), "half an hour"),
    (Duration::from_secs(15 * 60), Duration::from_secs(24 * 3_600), "a day"),
];

/// The recent free space of a disk.
#[derive(Debug, Default)]
pub(super) struct DiskTrend {
    /// The free bytes at each time, oldest first.
    samples: VecDeque<(Duration, u64)>,
    is_high: bool,
}

impl DiskTrend {
    /// Adds a sample in bytes, taken at `now` on a monotonic clock. Returns a warning if the disk is mostly full, or soon will be.
    pub(super) fn add(&mut self, now: Duration, free: u64, size: u64) -> Option<String> {
        let kept = HORIZONS[1].0 * (PERIODS + 1);
        self.samples.retain(|(at, _)| now.saturating_sub(*at) <= kept);
        self.samples.push_back((now, free));
        let usage = 100_u64.saturating_sub(free.saturating_mul(100).checked_div(size)?);
        self.is_high = usage >= if self.is_high { NORMAL_USAGE } else { HIGH_USAGE };
        let fills = |(period, horizon, _): &&(Duration, Duration, &str)| {
            let growth = self.least_growth(now, *period).unwrap_or(0);
            growth.saturating_mul(horizon.as_secs() / period.as_secs()) > free
        };
        match HORIZONS.iter().find(fills) {
            Some((.., words)) => Some(format!("is {usage}% full, and fills up within {words} at its current growth")),
            None => self.is_high.then(|| format!("is {usage}% full")),
        }
    }

    /// Returns the smallest growth in any of the last periods, in bytes; `None` if the samples do not reach back that far.
    fn least_growth(&self, now: Duration, period: Duration) -> Option<u64> {
        let free_at = |periods_ago: u32| {
            let time = now.checked_sub(period * periods_ago)?;
            self.samples.iter().rfind(|(at, _)| *at <= time).map(|(_, free)| *free)
        };
        (0..PERIODS).map(|ago| Some(free_at(ago + 1)?.saturating_sub(free_at(ago)?))).min()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Returns the last warning about a disk of 100 GiB, whose usage in MiB is a function of the minute.
    fn warning(minutes: u32, used: impl Fn(u64) -> u64) -> Option<String> {
        let mut trend = DiskTrend::default();
        let sample = |minute: u32| trend.add(MINUTE * minute, 100 * GIB - (used(minute.into()) << 20), 100 * GIB);
        (0..=minutes).map(sample).last().flatten()
    }

    #[test]
    fn warns_by_usage_and_by_steady_growth() {
        assert_eq!(warning(1, |_| 80 << 10), None);
        assert_eq!(warning(1, |_| 86 << 10).unwrap(), "is 86% full");
        assert!(warning(4, |minute| minute << 12).unwrap().contains("within half an hour"));
        assert!(warning(60, |minute| minute * 100).unwrap().contains("within a day"));
        assert_eq!(warning(60, |minute| minute * 10), None, "it lasts for a week");
        assert_eq!(warning(60, |minute| if minute < 59 { 0 } else { 60 << 10 }), None, "one download");
    }
}
