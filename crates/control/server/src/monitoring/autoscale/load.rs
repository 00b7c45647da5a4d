//! The load of a service, from the columns of the history.

use icefield_autoscale::{Meter, Reading, Trace, seconds};
use icefield_metrics::history::{DAY, History, HistoryError, Points};
use icefield_metrics::recorder::{Frame, Subject, slow_column};
use icefield_spec::{Autoscale, LoadTarget, ReplicaIndex, Service, ServiceName};

use crate::monitoring::prometheus;

/// The column with the maximum startup duration per step, in seconds.
pub(super) const STARTUP_COLUMN: &str = "start_seconds_max";

/// Returns a value of a table; `None` if it was not measured.
pub(super) fn value(points: &Points, column: &str, row: usize) -> Option<f32> {
    points.columns.get(column)?.get(row).copied().filter(|value| !value.is_nan())
}

/// Returns a replica's CPU usage in cores; `None` if it was not measured.
pub(super) fn replica_cpu(frame: &Frame, service: &ServiceName, index: ReplicaIndex) -> Option<f32> {
    value(frame.rows.get(&Subject::Replica(service, index).key())?, &format!("{index}_cpu"), 0)
}

/// Returns the measurements of one row that matter for `target`.
pub(super) fn reading(service: &Service, target: &LoadTarget, points: &Points, row: usize) -> Reading {
    let value = |column: &str| value(points, column, row);
    let limit = target.slo.as_ref().and_then(|slo| service.objectives.get(slo)?.latency);
    Reading {
        seconds: points.times.get(row).map_or(0, |(_, seconds)| *seconds),
        healthy: value("healthy"),
        cpu: value("cpu"),
        requests: value("requests_total"),
        slow: limit.and_then(|limit| value(&slow_column(limit))),
        latency: value("latency_p99"),
        metrics: target.metrics.keys().map(|name| value(&format!("own.{name}"))).collect(),
        queries: target.queries.keys().map(|name| value(&prometheus::column(name))).collect(),
    }
}

/// The load history of one service. Beyond the last 24 hours, it has half-hour means.
pub(super) struct LoadHistory {
    pub(super) needs: Trace,
    pub(super) healthy: Trace,
    /// The 99th percentile of the startup time, in seconds.
    pub(super) start: u32,
}

impl LoadHistory {
    /// Reads a number of the service's `days` before `now`, in steps of `step` seconds.
    pub(super) fn read(
        history: &History,
        (name, service, auto): (&ServiceName, &Service, &Autoscale),
        days: u32,
        (now, step): (u32, u32),
    ) -> Result<Self, HistoryError> {
        let key = Subject::Service(name).key();
        let length = seconds(auto.day).saturating_mul(days);
        let fine = history.read(&key, length.min(DAY), now)?;
        let coarse = if length > DAY { history.read(&key, length, now)? } else { Points::default() };
        let mut needs = Vec::new();
        let mut healthy = Vec::new();
        let mut starts = Vec::new();
        let mut meter = Meter::default();
        for (points, end) in [(&coarse, fine.times.first().map_or(now, |(time, _)| *time)), (&fine, u32::MAX)] {
            for (row, &(time, seconds)) in points.times.iter().enumerate().take_while(|(_, (time, _))| *time < end) {
                let reading = reading(service, &auto.target, points, row);
                let interval = (time, seconds.min(end - time));
                needs.push((
                    interval,
                    meter.need(service, &auto.target, &reading).map_or(f32::NAN, |need| need.replicas),
                ));
                healthy.push((interval, reading.healthy.unwrap_or(f32::NAN)));
                starts.extend(value(points, STARTUP_COLUMN, row));
            }
        }
        starts.sort_by(f32::total_cmp);
        let start = starts.get(starts.len() * 99 / 100).map_or(0, |seconds| start_seconds(*seconds));
        Ok(Self { needs: Trace::of(&needs, step), healthy: Trace::of(&healthy, step), start })
    }
}

/// Rounds a startup duration, capped at an hour because nodes are untrusted.
pub(super) fn start_seconds(measured: f32) -> u32 {
    (measured.round() as u32).min(3_600)
}
