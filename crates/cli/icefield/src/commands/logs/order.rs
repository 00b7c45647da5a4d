//! Detects ambiguous ordering in merged logs. Each node timestamps lines with its own clock.

use std::collections::BTreeMap;
use std::time::Duration;

use icefield_api::{ClockReport, NodeStatus};
use icefield_spec::{Name, Nanos, Timestamp};

/// The clocks of the nodes, and the last line that was shown.
#[derive(Debug, Default)]
pub(crate) struct LogOrder {
    clocks: BTreeMap<Name, ClockReport>,
    /// The last line's node, and the upper bound of its timestamp since the Unix epoch.
    last: Option<(Option<Name>, Option<Duration>)>,
}

/// The uncertainty of one line's timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Uncertainty {
    /// The error bound, if known.
    pub(crate) error: Option<Nanos>,
    /// True if clock error means that this log line may predate the line above it.
    pub(crate) may_be_earlier: bool,
}

impl LogOrder {
    /// Updates the nodes' clock measurements.
    pub(crate) fn follow(&mut self, nodes: &[NodeStatus]) {
        self.clocks = nodes.iter().filter_map(|node| Some((node.name.clone(), node.clock.clone()?))).collect();
    }

    /// Returns true if any node reports a clock error bound. Otherwise all lines are equally uncertain.
    pub(crate) fn has_clocks(&self) -> bool {
        !self.clocks.is_empty()
    }

    /// Returns the uncertainty of the next line, which `node` timestamped with `at`.
    pub(crate) fn next(&mut self, node: Option<&Name>, at: Option<Timestamp>) -> Uncertainty {
        let error = node.zip(at).and_then(|(node, at)| self.clocks.get(node)?.error_at(at));
        let bounded = at.zip(error).map(|(at, error)| (Duration::from_millis(at.millis()), error.duration()));
        let earliest = bounded.map(|(at, error)| at.saturating_sub(error));
        // Timestamps are truncated to milliseconds.
        let latest = bounded.map(|(at, error)| at + error + Duration::from_millis(1));
        let may_be_earlier = self.last.replace((node.cloned(), latest)).is_some_and(|(other, above)| {
            (node.is_none() || other.as_ref() != node)
                && earliest.zip(above).is_none_or(|(earliest, above)| earliest < above)
        });
        Uncertainty { error, may_be_earlier }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{ClockBound, ClockState};

    use super::*;

    #[test]
    fn lines_of_two_nodes_are_in_order_only_beyond_the_errors_of_both() {
        let name = |text| Name::new(text).unwrap();
        let at = Timestamp::from_millis(100);
        let error = Nanos::new(2_000_000);
        let bound = Some(ClockBound { offset_ns: 0, error, grade: Some(error), since: at });
        let clock =
            ClockReport { at, state: ClockState::Synchronised, source: None, bound, leap: false, receiver: None };
        let mut order = LogOrder { clocks: ["a", "b"].map(|node| (name(node), clock.clone())).into(), last: None };
        // The first two lines are older than the bounds, and the clock of `c` has none.
        let lines = [("a", 10), ("b", 90), ("b", 100), ("a", 104), ("a", 104), ("b", 109), ("c", 900)];
        let doubts =
            lines.map(|(node, at)| order.next(Some(&name(node)), Some(Timestamp::from_millis(at))).may_be_earlier);
        assert_eq!(doubts, [false, true, false, true, false, false, true]);
    }
}
