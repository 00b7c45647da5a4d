use std::time::Duration;

use serde::Serialize;

use crate::machine::Machine;

/// A latency report: the measured times and their goal.
#[derive(Debug, Serialize)]
pub(crate) struct Times {
    /// The benchmark's name.
    name: &'static str,
    /// The start and the end of each measured time, in words.
    measures: &'static str,
    #[serde(flatten)]
    statistics: TimeStatistics,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// The distribution of the measured times, and the goal.
#[derive(Debug, Serialize)]
pub(crate) struct TimeStatistics {
    /// The number of measurements.
    runs: usize,
    /// The shortest time, in milliseconds.
    min_ms: f64,
    /// The median, in milliseconds.
    p50_ms: f64,
    /// The 99th percentile, in milliseconds. With fewer than 100 measurements it is the longest time.
    pub(crate) p99_ms: f64,
    /// The longest time, in milliseconds.
    max_ms: f64,
    /// The goal, in milliseconds.
    goal_ms: f64,
    /// True if `p99_ms` does not exceed the goal.
    pub(crate) met: bool,
}

impl Times {
    /// Creates a report from measured times.
    pub(crate) fn new(name: &'static str, measures: &'static str, goal: Duration, times: Vec<Duration>) -> Self {
        Self { name, measures, statistics: TimeStatistics::new(goal, times), machine: Machine::this() }
    }
}

impl TimeStatistics {
    /// Compares measured times with `goal`.
    pub(crate) fn new(goal: Duration, mut times: Vec<Duration>) -> Self {
        times.sort();
        let millis = |time: Option<&Duration>| time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3);
        // The nearest-rank percentile: the smallest time that the given share of all does not exceed.
        let percentile = |share: f64| {
            let rank = (share * times.len() as f64).ceil() as usize;
            millis(times.get(rank.max(1) - 1))
        };
        let p99_ms = percentile(0.99);
        Self {
            runs: times.len(),
            min_ms: millis(times.first()),
            p50_ms: percentile(0.5),
            p99_ms,
            max_ms: millis(times.last()),
            goal_ms: goal.as_secs_f64() * 1e3,
            met: p99_ms <= goal.as_secs_f64() * 1e3,
        }
    }
}

/// Returns the median of `values`, which must not be empty.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_nearest_rank() {
        let times = (1..=200).rev().map(Duration::from_millis).collect();
        let report = TimeStatistics::new(Duration::from_millis(198), times);
        assert_eq!((report.p50_ms, report.p99_ms, report.max_ms), (100.0, 198.0, 200.0));
        assert!(report.met);
    }
}
