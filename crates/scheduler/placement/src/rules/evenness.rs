use icefield_spec::Spread;

use super::{ByDomain, POINT, SoftRule};
use crate::engine::{LabelId, NodeId, ReplicaSubset, ServiceId, State, World};

/// The cost in points of each replica in the same domain, under the first spread of a service. Each further spread
/// costs half as much as the one before.
///
/// This is more than the most that one `prefer` can give. So a service is spread evenly over the first label, and
/// preferences decide only within that.
const SPREAD_PENALTY_POINTS: i64 = 128;

/// Returns the cost of each replica in the same domain, in billionths of a point. `position` is that of `spread` in the service's list.
pub(crate) fn spread_penalty(spread: &Spread, position: usize) -> i64 {
    let points = spread
        .weight
        .map_or(SPREAD_PENALTY_POINTS >> position.min(7), |weight| i64::from(weight.min(Spread::MAX_WEIGHT)));
    points * POINT
}

/// Soft rule: prefer domains with fewer replicas of the service.
///
/// A node without the label could be in any domain. So it counts as if it shared one with every desired replica of the service.
pub(super) struct Evenness {
    service: ServiceId,
    subset: ReplicaSubset,
    label: LabelId,
    slot: usize,
    step: i64,
}

impl Evenness {
    pub(super) fn new(service: ServiceId, subset: ReplicaSubset, label: LabelId, slot: usize, step: i64) -> Self {
        Self { service, subset, label, slot, step }
    }

    /// Returns the points for sharing a domain with `neighbours` replicas: a cost, so 0 or less.
    fn cost(&self, neighbours: usize) -> i64 {
        self.step.saturating_mul(-i64::try_from(neighbours).unwrap_or(i64::MAX))
    }
}

impl SoftRule for Evenness {
    fn name(&self, world: &World) -> String {
        format!("spread over {}", world.column(self.label).label)
    }

    fn points(&self, state: &State, node: NodeId) -> i64 {
        self.cost(match state.world.column(self.label).domain(node) {
            Some(domain) => state.tally(self.service).count_in_domain(self.slot, domain) as usize,
            None => state.world.service(self.service).replicas.len(),
        })
    }

    fn add(&self, state: &State, nodes: &[NodeId], points: &mut [i64]) {
        let column = state.world.column(self.label);
        let mut costs = vec![0; column.len()];
        for (domain, count) in state.tally(self.service).counts(self.slot) {
            costs[domain.at()] = self.cost(count as usize);
        }
        let outside = self.cost(state.world.service(self.service).replicas.len());
        for (node, points) in nodes.iter().zip(points) {
            let cost = column.domain(*node).map_or(outside, |domain| costs[domain.at()]);
            *points = points.saturating_add(cost);
        }
    }

    fn by_domain(&self, state: &State) -> Option<ByDomain> {
        let column = state.world.column(self.label);
        if column.is_unique() {
            return None;
        }
        let mut inside = vec![0; column.len()];
        for (domain, count) in state.tally(self.service).counts(self.slot) {
            inside[domain.at()] = self.cost(count as usize);
        }
        let outside = self.cost(state.world.service(self.service).replicas.len());
        Some(ByDomain { label: self.label, inside, outside })
    }

    fn upper_bound(&self, state: &State) -> Option<i64> {
        let tally = state.tally(self.service);
        let empty = tally.domains(self.slot) < state.world.column(self.label).len();
        let min_count = if empty { None } else { tally.counts(self.slot).map(|(_, count)| count).min() };
        Some(self.cost(min_count.unwrap_or(0) as usize))
    }

    fn score_reason(&self, state: &State, node: NodeId) -> String {
        let column = state.world.column(self.label);
        let tally = state.tally(self.service);
        let Some(domain) = column.domain(node) else {
            return format!("{} has no label {}", state.world.name(node), column.label);
        };
        let place = column.location(node);
        match (tally.count_in_domain(self.slot, domain), tally.subset_total(self.subset)) {
            (_, 0) => "there is no other replica".into(),
            (0, 1) => format!("the other replica is not {place}"),
            (1, 1) => format!("the other replica is {place}"),
            (0, total) => format!("none of {total} other replicas is {place}"),
            (1, total) => format!("1 of {total} other replicas is {place}"),
            (count, total) => format!("{count} of {total} other replicas are {place}"),
        }
    }

    fn shared_label(&self, world: &World) -> Option<LabelId> {
        (!world.column(self.label).is_unique()).then_some(self.label)
    }
}

#[cfg(test)]
mod tests {
    use crate::examples::{counts, prefer, spread, three};
    use crate::fleet::demand;

    #[test]
    fn domains_fill_evenly_and_nodes_without_the_label_last() {
        let mut fleet = three();
        let mut web = demand(4);
        web.rules.spread = vec![spread("zone", None), spread("node", None)];
        fleet.add_service("web", [web.clone()]);
        assert_eq!(counts(&fleet), [1, 1, 2]);
        web.rules.spread = vec![spread("disk", None)];
        fleet.add_service("web", [web]);
        assert_eq!(counts(&fleet), [2, 2, 0]);
    }

    #[test]
    fn the_first_spread_outweighs_any_one_preference_and_the_second_may_not() {
        let mut fleet = three();
        let mut web = demand(2);
        web.rules.spread = vec![spread("zone", None), spread("node", None)];
        web.rules.prefer = vec![prefer("zone", "a", 100)];
        fleet.add_service("web", [web.clone()]);
        assert_eq!(counts(&fleet), [1, 0, 1]);
        web.rules.prefer = vec![prefer("node", "n1", 100)];
        web.rules.spread[0].label = "pool".into();
        web.rules.spread[1].max = None;
        fleet.add_service("web", [web]);
        assert_eq!(counts(&fleet), [2, 0, 0]);
    }
}
