use super::State;
use crate::model::Model;

impl State<'_> {
    /// Returns the node-local cost after adding `change` to its usage and `fill` to its fill sum.
    #[inline]
    pub(super) fn node_cost_with(&self, node: u32, change: impl Fn(usize) -> i64, fill: i64) -> i64 {
        let model = &*self.model;
        let base = node as usize * model.resources;
        let over = &self.over[base..base + model.resources];
        let mut cost = 0;
        for (r, (over, weight)) in over.iter().zip(&model.weight).enumerate() {
            cost += weight * (over + change(r)).max(0);
        }
        if model.balances {
            let margin = &model.margin[base..base + model.resources];
            let free = |r: u32| margin[r as usize] - over[r as usize] - change(r as usize);
            for balance in &model.problem.balances {
                cost += balance.weight * (balance.target * free(balance.of) - free(balance.against)).max(0);
            }
        }
        if model.fills {
            cost += self.fill_cost(node, change, fill);
        }
        cost
    }

    fn fill_cost(&self, node: u32, change: impl Fn(usize) -> i64, fill: i64) -> i64 {
        let model = &*self.model;
        let fill = i128::from(self.fill[node as usize] + fill);
        if fill == 0 {
            return 0;
        }
        let soft_capacity = &model.problem.nodes[node as usize].soft_capacity;
        let over = &self.over[node as usize * model.resources..];
        let share = model.share(node, |r| over[r] + soft_capacity[r] + change(r));
        let whole = i128::from(model.problem.fill_scale) * i128::from(share) * fill / 1_000_000_000_000;
        (whole * i128::from(model.problem.nodes[node as usize].size) / 1_000_000) as i64
    }

    /// Returns the delta of the node's fill sum if a replica of kind `joins` is added and one of kind `leaves` is removed.
    pub(super) fn fill_change(&self, node: u32, joins: Option<usize>, leaves: Option<usize>) -> i64 {
        let model = &*self.model;
        if !model.fills {
            return 0;
        }
        let fill = |kind: Option<usize>| kind.map_or(0, |kind| model.fill(kind, node));
        fill(joins) - fill(leaves)
    }

    /// Updates the node's usage for an added (`sign` 1) or removed (−1) replica.
    pub(super) fn update_usage(&mut self, model: &Model<'_>, replica: u32, node: u32, sign: i64) {
        let kind = model.kind(replica);
        let base = node as usize * model.resources;
        let over = &mut self.over[base..base + model.resources];
        over.iter_mut().zip(model.need(kind)).for_each(|(over, need)| *over += sign * need);
        let free = &mut self.free[base..base + model.resources];
        for (free, hold) in free.iter_mut().zip(model.added_allocation(replica, node)) {
            let after = *free - sign * hold;
            self.excess += (-after).max(0) - (-*free).max(0);
            *free = after;
        }
        self.node_penalty[node as usize] = self.penalty_of(node);
        if model.fills {
            self.fill[node as usize] += sign * model.fill(kind, node);
        }
        let cost = self.node_cost_with(node, |_| 0, 0);
        self.cost.amount += cost - self.node_cost[node as usize];
        self.node_cost[node as usize] = cost;
    }

    /// Returns the node's use above its soft capacity and its free capacity, each by resource.
    #[inline]
    pub(crate) fn margins(&self, node: u32) -> (&[i64], &[i64]) {
        let own = node as usize * self.model.resources..(node as usize + 1) * self.model.resources;
        (&self.over[own.clone()], &self.free[own])
    }

    /// Returns the cost of all use above the soft capacities.
    pub(crate) fn load_cost(&self) -> i64 {
        self.over.iter().zip(self.model.weight.iter().cycle()).map(|(over, weight)| weight * over.max(&0)).sum()
    }

    /// True if a replica from another node fits on this one.
    #[inline]
    pub(crate) fn fits(&self, replica: u32, node: u32) -> bool {
        let model = &*self.model;
        let free = &self.free[node as usize * model.resources..][..model.resources];
        free.iter().zip(model.added_allocation(replica, node)).all(|(free, hold)| free >= hold || *hold == 0)
    }

    /// True if the replica `joins` fits on the node once `leaves` is removed.
    #[inline]
    pub(super) fn fits_replacing(&self, joins: u32, leaves: u32, node: u32) -> bool {
        let model = &*self.model;
        let free = &self.free[node as usize * model.resources..][..model.resources];
        let holds = model.added_allocation(joins, node).iter().zip(model.added_allocation(leaves, node));
        free.iter().zip(holds).all(|(free, (joins, leaves))| free + leaves >= *joins || joins <= leaves)
    }

    /// True if the node could hold the replica if it held nothing else.
    pub(crate) fn could_hold(&self, replica: u32, node: u32) -> bool {
        let model = &*self.model;
        let kind = model.kind(replica);
        let capacity = &model.problem.nodes[node as usize].capacity;
        model.allows(kind, node) && capacity.iter().zip(model.need(kind)).all(|(capacity, need)| capacity >= need)
    }

    /// True if there is a resource that the node has too little of for `replica`, and of which `member` uses some, but
    /// less than `replica` does.
    pub(crate) fn eviction_helps(&self, member: u32, replica: u32, node: u32) -> bool {
        let model = &*self.model;
        let free = &self.free[node as usize * model.resources..][..model.resources];
        let holds = model.added_allocation(replica, node).iter().zip(model.added_allocation(member, node));
        free.iter().zip(holds).any(|(free, (wanted, held))| free < wanted && *held > 0 && held < wanted)
    }
}
