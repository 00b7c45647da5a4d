use super::State;
use super::rules::missing_domains;
use crate::NO_DOMAIN;
use crate::model::{Model, ServiceRules};

impl State<'_> {
    /// True if an unplaced replica can be put on the node without a new or a larger violation of a capacity or rule.
    pub fn admits(&self, replica: u32, node: u32) -> bool {
        let model = &*self.model;
        let kind = model.kind(replica);
        let service = model.service(replica);
        let keys = &model.problem.kinds[kind].exclusive;
        model.allows(kind, node)
            && self.fits(replica, node)
            && self.service_admits(&model.rules[service], service, node)
            && !keys.iter().any(|key| self.keys[node as usize].contains(key))
    }

    fn service_admits(&self, rules: &ServiceRules, service: usize, node: u32) -> bool {
        let placed = self.placed[service];
        let within = |tally, label| self.count_in_domain(tally, label, node);
        rules.limits.iter().all(|limit| within(limit.tally, limit.label).is_some_and(|count| count < limit.bound))
            && rules.near.iter().all(|near| within(near.theirs, near.label).is_some_and(|count| count > 0))
            && rules.apart.iter().all(|apart| within(apart.theirs, apart.label).unwrap_or(0) == 0)
            && rules.self_affinity.iter().all(|self_affinity| {
                let first = self.tallies.occupied(self_affinity.tally) == 0;
                within(self_affinity.tally, self_affinity.label).is_some_and(|count| first || count > 0)
            })
            && rules.min_domains.iter().all(|min| {
                let occupied = self.tallies.occupied(min.tally);
                let opens = u32::from(within(min.tally, min.label) == Some(0));
                missing_domains(rules, min, placed + 1, occupied + opens)
                    <= missing_domains(rules, min, placed, occupied)
            })
            && rules.skews.iter().all(|skew| {
                let histogram = &self.histograms[skew.histogram];
                let domain = self.model.domain(skew.label, node);
                let count = || self.tallies.get(skew.tally, domain);
                domain != NO_DOMAIN
                    && (!skew.eligible.contains(domain)
                        || histogram.skew_after(None, Some(count())) <= histogram.skew().max(skew.skew))
            })
    }

    /// Returns the change in the costs of evenness and traffic if one of a service's replicas went from one node to
    /// another. Returns `None` if the service's rules do not admit that.
    #[inline]
    pub(super) fn service_shift(
        &self,
        model: &Model<'_>,
        rules: &ServiceRules,
        service: usize,
        from: u32,
        to: u32,
    ) -> Option<i64> {
        for limit in &rules.limits {
            let left = model.domain(limit.label, from);
            let joined = model.domain(limit.label, to);
            if joined == NO_DOMAIN || left != joined && self.tallies.get(limit.tally, joined) >= limit.bound {
                return None;
            }
        }
        for near in &rules.near {
            if self.count_in_domain(near.theirs, near.label, to).is_none_or(|count| count == 0) {
                return None;
            }
        }
        for min in &rules.min_domains {
            let left = model.domain(min.label, from);
            let joined = model.domain(min.label, to);
            let occupied = self.tallies.occupied(min.tally);
            // Most services are in more domains than they must be, which saves the exact check.
            if left == joined || occupied > min.bound {
                continue;
            }
            let after = self.occupied_after(min.tally, left, joined);
            let placed = self.placed[service];
            if missing_domains(rules, min, placed, after) > missing_domains(rules, min, placed, occupied) {
                return None;
            }
        }
        for needed in &rules.reverse_affinity {
            let left = model.domain(needed.label, from);
            let joined = model.domain(needed.label, to);
            if left != joined
                && left != NO_DOMAIN
                && self.tallies.get(needed.own, left) == 1
                && self.tallies.get(needed.theirs, left) > 0
            {
                return None;
            }
        }
        for apart in &rules.apart {
            let left = model.domain(apart.label, from);
            let joined = model.domain(apart.label, to);
            if joined != left && joined != NO_DOMAIN && self.tallies.get(apart.theirs, joined) > 0 {
                return None;
            }
        }
        for self_affinity in &rules.self_affinity {
            let left = model.domain(self_affinity.label, from);
            let joined = model.domain(self_affinity.label, to);
            let occupied = self.tallies.occupied(self_affinity.tally);
            if joined == NO_DOMAIN
                || left != joined && self.occupied_after(self_affinity.tally, left, joined) > occupied.max(1)
            {
                return None;
            }
        }
        for skew in &rules.skews {
            let left = model.domain(skew.label, from);
            let joined = model.domain(skew.label, to);
            if joined == NO_DOMAIN {
                return None;
            }
            if left == joined {
                continue;
            }
            let eligible = |domain| domain != NO_DOMAIN && skew.eligible.contains(domain);
            let count = |domain| eligible(domain).then(|| self.tallies.get(skew.tally, domain));
            let histogram = &self.histograms[skew.histogram];
            if histogram.skew_after(count(left), count(joined)) > histogram.skew().max(skew.skew) {
                return None;
            }
        }
        Some(self.evenness_shift(model, rules, from, to) + self.traffic_shift(rules, from, to))
    }

    /// Returns the change in the cost of uneven spreading if a replica moves between two nodes.
    #[inline]
    fn evenness_shift(&self, model: &Model<'_>, rules: &ServiceRules, from: u32, to: u32) -> i64 {
        let mut cost = 0;
        for even in &rules.evens {
            let left = model.domain(even.label, from);
            let joined = model.domain(even.label, to);
            if left != joined {
                let others = |domain, itself| match domain {
                    NO_DOMAIN => i64::from(rules.size),
                    _ => i64::from(self.tallies.get(even.tally, domain)) - itself,
                };
                cost += even.step * (others(joined, 0) - others(left, 1));
            }
        }
        cost
    }

    fn occupied_after(&self, tally: usize, left: u32, joined: u32) -> u32 {
        let closes = left != NO_DOMAIN && self.tallies.get(tally, left) == 1;
        let opens = joined != NO_DOMAIN && self.tallies.get(tally, joined) == 0;
        self.tallies.occupied(tally) + u32::from(opens) - u32::from(closes)
    }
}
