use super::SoftRule;
use crate::engine::{Group, NodeId, ResourceId, State, World};

/// Soft rule: avoid stranding one resource by exhausting another on the same node.
pub(super) struct BalanceRule {
    of: ResourceId,
    with: ResourceId,
    rule: crate::Balance,
    /// The amounts that a replica needs of `of` and of `with`.
    need: (i64, i64),
}

/// Creates one rule for each pair of resources in the objective of which `group` needs at least one.
pub(super) fn compile(group: &Group, world: &World) -> Vec<BalanceRule> {
    let pairs = world.objective.balance.iter().filter_map(|rule| {
        let of = world.resources.find(&rule.resource)?;
        let with = world.resources.find(&rule.with)?;
        let need = (group.need[of.at()], group.need[with.at()]);
        Some(BalanceRule { of, with, rule: rule.clone(), need })
    });
    pairs.filter(|rule| rule.need != (0, 0)).collect()
}

impl BalanceRule {
    /// Returns the cost of the node if its free amounts of the two resources were smaller by `less`.
    fn cost(&self, state: &State, node: NodeId, less: (i64, i64)) -> i64 {
        // The reserve counts as free, so add the part that the limits omit.
        let kept = |resource: ResourceId| {
            let at = resource.at();
            state.world.total_capacity(node)[at].saturating_sub(state.world.limits(node)[at])
        };
        let left = |resource: ResourceId, less: i64| {
            i128::from(state.free(node)[resource.at()]) + i128::from(kept(resource)) - i128::from(less)
        };
        let of = left(self.of, less.0);
        let with = left(self.with, less.1);
        let missing = i128::from(self.rule.target) * of - i128::from(self.rule.ratio) * with;
        self.rule.weight.cost_of_i128(missing.max(0))
    }
}

impl SoftRule for BalanceRule {
    fn name(&self, world: &World) -> String {
        format!("balance of {} and {}", world.resources.name(self.of), world.resources.name(self.with))
    }

    fn points(&self, state: &State, node: NodeId) -> i64 {
        self.cost(state, node, (0, 0)).saturating_sub(self.cost(state, node, self.need))
    }

    fn upper_bound(&self, _state: &State) -> Option<i64> {
        None
    }

    fn score_reason(&self, state: &State, node: NodeId) -> String {
        let left = |resource: ResourceId, need: i64| {
            let left = state.free(node)[resource.at()].saturating_sub(need);
            format!("{} {}", state.world.resources.format_floor(resource, left), state.world.resources.name(resource))
        };
        let of = left(self.of, self.need.0);
        let with = left(self.with, self.need.1);
        format!("{} would have {of} and {with} free", state.world.name(node))
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Cpu, Layout};

    use crate::examples::{counts, three, with};
    use crate::{Balance, Weight};

    #[test]
    fn free_resources_stay_balanced() {
        let mut fleet = three();
        fleet.host("n2").memory = Bytes::new(2 << 30);
        fleet.add_service(
            "web",
            [with(|web| {
                web.cpu = Cpu::from_millis(2000);
                web.rules.layout = Layout::Any;
            })],
        );
        assert_eq!(counts(&fleet), [1, 0, 0]);
        // Each free core should have 2 GiB of free memory with it. n2 has too little for its four cores.
        fleet.objective.balance.push(Balance {
            resource: "cpu".into(),
            with: "memory".into(),
            target: 2 << 30,
            ratio: 1000,
            weight: Weight { factor: 1 << 20, shift: 40 },
        });
        assert_eq!(counts(&fleet), [0, 1, 0]);
    }
}
