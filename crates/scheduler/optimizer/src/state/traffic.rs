use super::State;
use crate::model::ServiceRules;

impl State<'_> {
    /// Returns the change in the cost of traffic with one more replica of the service on the node.
    #[inline]
    pub(super) fn traffic_insertion_cost(&self, rules: &ServiceRules, node: u32) -> i64 {
        let mut cost = 0;
        for flow in &rules.flows {
            let count = |tally| i64::from(self.within(tally, flow.pair.label, node).unwrap_or(0));
            cost -= (count(flow.pair.theirs) * flow.theirs - count(flow.pair.own) * flow.own).clamp(0, flow.own);
        }
        cost
    }

    /// Returns the change in the cost of traffic if a replica of the service moves between two nodes.
    #[inline]
    pub(super) fn traffic_shift(&self, rules: &ServiceRules, from: u32, to: u32) -> i64 {
        let mut cost = 0;
        for flow in &rules.flows {
            let label = flow.pair.label;
            if self.model.domain(label, from) == self.model.domain(label, to) {
                continue;
            }
            let gain = |node, itself: u32| {
                let own = self.within(flow.pair.own, label, node).map_or(0, |count| count - itself);
                let theirs = self.within(flow.pair.theirs, label, node).unwrap_or(0);
                (i64::from(theirs) * flow.theirs - i64::from(own) * flow.own).clamp(0, flow.own)
            };
            cost += gain(from, 1) - gain(to, 0);
        }
        cost
    }
}
