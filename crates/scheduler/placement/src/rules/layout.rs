use icefield_spec::Layout;

use super::SoftRule;
use crate::engine::{Group, NodeId, State, World};

/// Soft rule: prefer the least allocated node, or the most allocated one for bin-packed services.
///
/// A node's utilization is the used share of its scarcest resource. Every replica costs its own share of the node × the node's utilization
/// × the node's size relative to the largest one, so that large and small nodes fill alike. For a packed service this is a gain. For a
/// whole node it comes to less than one point, so it only decides between nodes that all other rules rate alike.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Fill {
    layout: Layout,
    need: Box<[i64]>,
}

impl Fill {
    /// Creates the rule for `group`; `None` if the layout does not matter to the service.
    pub(crate) fn new(group: &Group) -> Option<Self> {
        let layout = group.demand.rules.layout;
        (layout != Layout::Any).then(|| Self { layout, need: group.need.clone() })
    }

    /// True if `node` has enough free resources for one more replica.
    pub(crate) fn fits(&self, state: &State, node: NodeId) -> bool {
        self.need.iter().zip(state.free(node)).all(|(need, free)| need <= free || *need == 0)
    }

    /// Returns the node's utilization without and with the replica, and the replica's own share, in millionths.
    fn shares(&self, state: &State, node: NodeId) -> (i64, i64, i64) {
        let scales = state.world.scales(node);
        let amounts = state.free(node).iter().zip(state.world.limits(node)).zip(&self.need);
        let mut after = 0.0_f64;
        let mut own = 0.0_f64;
        for (scale, ((free, limit), need)) in scales.iter().zip(amounts) {
            let used = limit.saturating_sub(*free).saturating_add(*need);
            after = after.max(used as f64 * scale);
            own = own.max(*need as f64 * scale);
        }
        (state.utilization(node), after as i64, own as i64)
    }
}

impl SoftRule for Fill {
    fn name(&self, _world: &World) -> String {
        match self.layout {
            Layout::Packed => "packed".into(),
            _ => "balanced".into(),
        }
    }

    fn points(&self, state: &State, node: NodeId) -> i64 {
        let (before, after, own) = self.shares(state, node);
        let weight = if self.layout == Layout::Packed { -own } else { own };
        let fill = state.fill(node);
        let size = state.world.size(node);
        cost(before, fill, size) - cost(after, fill + weight, size)
    }

    fn upper_bound(&self, _state: &State) -> Option<i64> {
        None
    }

    fn depends_only_on_size(&self) -> bool {
        true
    }

    fn score_reason(&self, state: &State, node: NodeId) -> String {
        let (_, after, _) = self.shares(state, node);
        format!("{:.0}% of {} would be in use", after as f64 / 10_000.0, state.world.name(node))
    }
}

/// The limit for the shares in [`cost`], so that an overcommitted node does not overflow 64 bits.
const MAX_SHARE: i64 = 1 << 26;

/// Returns the cost of a node in billionths of a point. `full` is its utilization, `fill` the sum of its replicas' weights and `size` its
/// relative size, all in millionths.
fn cost(full: i64, fill: i64, size: i64) -> i64 {
    full.min(MAX_SHARE) * fill.clamp(-MAX_SHARE, MAX_SHARE) / 1000 * size / 1_000_000
}

#[cfg(test)]
mod tests {
    use icefield_spec::Layout;

    use crate::examples::{counts, three};
    use crate::fleet::demand;

    #[test]
    fn packed_services_fill_one_node_and_balanced_ones_level() {
        let mut fleet = three();
        let mut packed = demand(16);
        packed.rules.layout = Layout::Packed;
        fleet.add_service("packed", [packed]);
        assert_eq!(counts(&fleet), [16, 0, 0]);
        fleet.add_service("packed", []).add_service("level", [demand(16)]);
        assert_eq!(counts(&fleet), [6, 5, 5]);
    }
}
