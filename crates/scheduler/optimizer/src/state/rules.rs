use super::State;
use super::tallies::Tallies;
use crate::NO_DOMAIN;
use crate::model::{Bound, Pair, ServiceRules, Step};

impl State<'_> {
    /// Updates the counts for a replica of the service that is added to the node.
    pub(super) fn join(&mut self, rules: &ServiceRules, service: usize, node: u32) {
        let (broken, cost) = self.insertion_delta(rules, service, node);
        self.count(rules, service, node, true);
        self.broken += broken;
        self.cost.amount += cost;
    }

    /// Updates the counts for a replica of the service that leaves the node.
    pub(super) fn leave(&mut self, rules: &ServiceRules, service: usize, node: u32) {
        self.count(rules, service, node, false);
        let (broken, cost) = self.insertion_delta(rules, service, node);
        self.broken -= broken;
        self.cost.amount -= cost;
    }

    fn count(&mut self, rules: &ServiceRules, service: usize, node: u32, joins: bool) {
        for skew in &rules.skews {
            let domain = self.model.domain(skew.label, node);
            if domain != NO_DOMAIN && skew.eligible.contains(domain) {
                let count = self.tallies.get(skew.tally, domain);
                let (left, joined) = if joins { (None, Some(count)) } else { (Some(count), None) };
                self.histograms[skew.histogram].change(left, joined);
            }
        }
        for tally in &rules.tallies {
            let domain = self.model.domain(tally.label, node);
            if domain != NO_DOMAIN {
                let change = if joins { Tallies::add } else { Tallies::remove };
                change(&mut self.tallies, tally.tally, domain);
            }
        }
        let placed = &mut self.placed[service];
        *placed = if joins { *placed + 1 } else { *placed - 1 };
    }

    /// Returns the number of additional violations and the additional cost of the service, with one more replica of it on the node.
    fn insertion_delta(&self, rules: &ServiceRules, service: usize, node: u32) -> (i64, i64) {
        let mut broken = 0;
        for limit in &rules.limits {
            broken += i64::from(
                self.count_in_domain(limit.tally, limit.label, node).is_none_or(|count| count >= limit.bound),
            );
        }
        for min in &rules.min_domains {
            let opens = u32::from(self.count_in_domain(min.tally, min.label, node) == Some(0));
            broken += missing_domains(rules, min, self.placed[service] + 1, self.tallies.occupied(min.tally) + opens);
            broken -= missing_domains(rules, min, self.placed[service], self.tallies.occupied(min.tally));
        }
        for skew in &rules.skews {
            let histogram = &self.histograms[skew.histogram];
            let domain = self.model.domain(skew.label, node);
            if domain == NO_DOMAIN {
                broken += 1;
            } else if skew.eligible.contains(domain) {
                let after = histogram.skew_after(None, Some(self.tallies.get(skew.tally, domain)));
                broken += i64::from(after.saturating_sub(skew.skew));
                broken -= i64::from(histogram.skew().saturating_sub(skew.skew));
            }
        }
        for near in &rules.near {
            broken += i64::from(self.count_in_domain(near.theirs, near.label, node).is_none_or(|count| count == 0));
        }
        for needed in &rules.reverse_affinity {
            if self.count_in_domain(needed.own, needed.label, node) == Some(0) {
                broken -= i64::from(self.count_in_domain(needed.theirs, needed.label, node).unwrap_or(0));
            }
        }
        for self_affinity in &rules.self_affinity {
            let first = self.tallies.occupied(self_affinity.tally) == 0;
            broken += match self.count_in_domain(self_affinity.tally, self_affinity.label, node) {
                None => 1,
                Some(count) => i64::from(count == 0 && !first),
            };
        }
        for apart in &rules.apart {
            broken += i64::from(self.count_in_domain(apart.theirs, apart.label, node).unwrap_or(0));
        }
        (broken, self.insertion_cost(rules, node))
    }

    /// Returns the additional cost of the service with one more replica of it on the node.
    #[inline]
    pub(super) fn insertion_cost(&self, rules: &ServiceRules, node: u32) -> i64 {
        let others = |even: &Step| self.count_in_domain(even.tally, even.label, node).unwrap_or(rules.size);
        rules.evens.iter().map(|even| even.step * i64::from(others(even))).sum::<i64>()
            + self.traffic_insertion_cost(rules, node)
    }

    /// Returns a service with which this one's affinity would be unsatisfied on the node, if any.
    pub(crate) fn unmet_affinity(&self, service: usize, node: u32) -> Option<usize> {
        let mut near = self.model.rules[service].near.iter();
        Some(near.find(|near| self.count_in_domain(near.theirs, near.label, node) == Some(0))?.service)
    }

    /// Returns a service whose affinity with this one is unsatisfied in the node's domain, if any.
    pub(crate) fn stranded_service(&self, service: usize, node: u32) -> Option<usize> {
        let within = |tally, label| self.count_in_domain(tally, label, node);
        let mut needed = self.model.rules[service].reverse_affinity.iter();
        let stranded = |pair: &&Pair| {
            within(pair.own, pair.label) == Some(0) && within(pair.theirs, pair.label).is_some_and(|count| count > 0)
        };
        Some(needed.find(stranded)?.service)
    }

    /// Returns the number of domains that the service lacks to meet its rules.
    pub(super) fn missing_domains(&self, service: usize) -> i64 {
        let rules = &self.model.rules[service];
        let min = rules.min_domains.iter();
        min.map(|min| missing_domains(rules, min, self.placed[service], self.tallies.occupied(min.tally))).sum()
    }

    /// Returns the number of replicas that the tally has in the node's domain; `None` if the node is in no domain.
    #[inline]
    pub(super) fn count_in_domain(&self, tally: usize, label: u32, node: u32) -> Option<u32> {
        let domain = self.model.domain(label, node);
        (domain != NO_DOMAIN).then(|| self.tallies.get(tally, domain))
    }
}

/// Returns the number of domains by which `occupied` falls short of the minimum for `placed` replicas.
pub(super) fn missing_domains(rules: &ServiceRules, min: &Bound, placed: u32, occupied: u32) -> i64 {
    let whole = placed == rules.size && placed > 0;
    let required = if whole { min.bound } else { min.bound.min(placed) };
    i64::from(required.saturating_sub(occupied))
}
