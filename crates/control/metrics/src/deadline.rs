//! Deadlines across two clocks. A message is stamped by the sender's clock and measured by the receiver's, so the latency is uncertain by
//! the sum of both errors. There are three outcomes: met, missed, and indeterminate.

use icefield_api::ServiceSample;
use icefield_openmetrics::summary::within;
use icefield_spec::{Millis, ServiceName, Timestamp};

use crate::recorder::ClusterSnapshot;

/// Returns the names of two history columns: messages that certainly met the latency deadline, and messages that may have, given clock
/// error.
pub(crate) fn columns(deadline: Millis) -> [String; 2] {
    ["met", "indeterminate"].map(|response| format!("{response}_{}ms_total", deadline.get()))
}

/// Returns the clock error bound of a service's nodes since `since`, in seconds; `None` if it is unbounded.
pub(crate) fn clock_error(cluster: &ClusterSnapshot<'_>, service: &ServiceName, since: Timestamp) -> Option<f64> {
    let errors = cluster.placement.service(service.as_str()).map(|(_, assignment)| {
        let node = cluster.nodes.binary_search_by(|node| node.name.cmp(&assignment.node)).ok()?;
        cluster.nodes[node].clock.as_ref()?.error_at(since)
    });
    Some(errors.collect::<Option<Vec<_>>>()?.into_iter().max()?.duration().as_secs_f64())
}

/// Returns the values of the two [`columns`]. `error` is the measurement's error bound, in seconds.
pub(crate) fn evaluate(sample: &ServiceSample, deadline: Millis, error: Option<f64>) -> [f64; 2] {
    /// Keeps a bucket at exactly the limit on the right side of it, despite the rounding of floating-point numbers.
    const EPSILON: f64 = 1e-12;
    let deadline = deadline.duration().as_secs_f64();
    let succeeded = sample.requests - sample.errors;
    let Some(error) = error else { return [0.0, succeeded] };
    let met = within(sample, deadline - error + EPSILON).min(succeeded);
    let beyond = sample.buckets.iter().find(|(bound, _)| *bound >= deadline + error - EPSILON);
    [met, (beyond.map_or(succeeded, |(_, count)| count.min(succeeded)) - met).max(0.0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_the_clocks_widen_what_is_indeterminate() {
        let buckets = vec![(0.007, 50.0), (0.009, 80.0), (0.010, 85.0), (0.011, 90.0), (0.013, 95.0)];
        let sample = ServiceSample { requests: 100.0, errors: 1.0, buckets, ..ServiceSample::default() };
        let responses = [Some(0.0), Some(0.001), Some(0.002), Some(0.02), None]
            .map(|error| evaluate(&sample, Millis::new(10), error));
        assert_eq!(responses, [[85.0, 0.0], [80.0, 10.0], [50.0, 45.0], [0.0, 99.0], [0.0, 99.0]]);
    }
}
