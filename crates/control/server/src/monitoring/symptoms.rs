//! Detects high gateway error rates of services, and clock skew of nodes.

use std::collections::{BTreeMap, VecDeque};

use icefield_api::{Condition, ConditionKind, Severity};
use icefield_spec::{Millis, Name, RoutedRequests, ServiceName, Timestamp};

/// The gateway error ratio at which a sampling interval counts as failing.
const ERROR_RATIO_THRESHOLD: f64 = 0.05;
/// The alert window in seconds: half of its sampling intervals must be failing. It spans at least four, so one failover does not alert.
const WINDOW: u32 = 40;
/// The threshold for reporting clock skew.
const MAX_CLOCK_OFFSET: Millis = Millis::new(30_000);

/// The requests that gateways have routed to each service in the last steps, the newest first.
#[derive(Debug, Default)]
pub(super) struct ErrorRates(BTreeMap<ServiceName, VecDeque<RoutedRequests>>);

impl ErrorRates {
    /// Records the gateway requests of a sampling interval of `seconds`, and returns the active error rate conditions.
    pub(super) fn step(&mut self, routed: &BTreeMap<ServiceName, RoutedRequests>, seconds: u32) -> Vec<Condition> {
        let steps = (WINDOW / seconds.max(1)).max(4) as usize;
        for service in routed.keys() {
            self.0.entry(service.clone()).or_default();
        }
        self.0.retain(|service, recent| {
            recent.push_front(routed.get(service).copied().unwrap_or_default());
            recent.truncate(steps);
            recent.iter().any(|step| step.errors > 0)
        });
        let is_bad = |step: &&RoutedRequests| {
            step.errors > 0 && step.errors as f64 >= step.requests as f64 * ERROR_RATIO_THRESHOLD
        };
        let failing = self.0.iter().filter(|(_, recent)| recent.iter().filter(is_bad).count() >= steps / 2);
        let condition = |(service, recent): (&ServiceName, &VecDeque<RoutedRequests>)| {
            let RoutedRequests { requests, errors } =
                recent.iter().fold(RoutedRequests::default(), |sum, step| sum.plus(*step));
            let message =
                format!("gateways responded with 5xx to {errors} of the last {requests} requests for {service}");
            Condition::new(ConditionKind::HighErrorRate, Severity::Page, format!("service/{service}"), message)
                .hint(format!("check `icefield logs {service}`"))
        };
        failing.map(condition).collect()
    }
}

/// Returns a condition if the clock of `node` showed `theirs` when the leader's showed `ours`, and that is too far apart.
pub(crate) fn clock_skew(node: &Name, theirs: Timestamp, ours: Timestamp) -> Option<Condition> {
    let (offset, direction) = if theirs > ours { (theirs - ours, "ahead of") } else { (ours - theirs, "behind") };
    if offset < MAX_CLOCK_OFFSET {
        return None;
    }
    let rounded = Millis::new(offset.get() / 10_000 * 10_000);
    let message = format!("the clock of node {node} is about {rounded} {direction} the leader's");
    let condition = Condition::new(ConditionKind::ClockSkew, Severity::Ticket, format!("node/{node}"), message);
    Some(condition.hint("run a time daemon such as chrony on all machines"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after which steps of ten seconds a service with these errors in a hundred requests has a condition.
    fn firing<const N: usize>(errors: [u64; N]) -> [bool; N] {
        let mut rates = ErrorRates::default();
        errors.map(|errors| {
            let routed = [("web".parse().unwrap(), RoutedRequests { requests: 100, errors })].into();
            !rates.step(&routed, 10).is_empty()
        })
    }

    #[test]
    fn lasting_errors_are_a_condition_and_one_burst_is_none() {
        assert_eq!(firing([0, 60, 0, 0, 1, 1]), [false; 6]);
        assert_eq!(firing([11, 11, 11, 0, 0, 0]), [false, true, true, true, true, false]);
    }

    #[test]
    fn a_clock_may_be_off_by_the_time_that_a_sample_takes() {
        let skew = |seconds: u64| {
            let at = |seconds: u64| Timestamp::from_millis(seconds * 1_000);
            clock_skew(&"n1".parse().unwrap(), at(seconds), at(10_000)).map(|condition| condition.message)
        };
        assert_eq!(skew(9_990), None);
        assert_eq!(skew(17_203).unwrap(), "the clock of node n1 is about 2h ahead of the leader's");
    }
}
