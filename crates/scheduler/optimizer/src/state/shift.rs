use super::State;

impl State<'_> {
    /// Returns the change in cost if an unplaced replica were put on the node, without what its [importance](crate::Kind::importance)
    /// saves. Returns `None` if that would violate a rule.
    #[inline]
    pub fn placement_cost_delta(&self, replica: u32, to: u32) -> Option<i64> {
        if !self.admits(replica, to) {
            return None;
        }
        let model = &*self.model;
        let kind = model.kind(replica);
        let service = model.service(replica);
        let need = model.need(kind);
        let mut cost = self.insertion_cost(&model.rules[service], to);
        cost +=
            self.node_cost_with(to, |r| need[r], self.fill_change(to, Some(kind), None)) - self.node_cost[to as usize];
        cost += model.move_cost(replica, to) - model.gain(kind, to);
        Some(cost + model.service_move * self.move_counts.change(service, i64::from(model.has_moved(replica, to))))
    }

    /// Returns the change in cost if a placed replica went to another node; `None` if that would violate a rule.
    pub fn shift(&self, replica: u32, to: u32) -> Option<i64> {
        self.shift_cost_delta::<true>(replica, to)
    }

    /// Same as [`Self::shift`]. Unless it is `STRICT`, capacities may be exceeded, and the penalty counts as a cost.
    #[inline]
    pub(crate) fn shift_cost_delta<const STRICT: bool>(&self, replica: u32, to: u32) -> Option<i64> {
        let model = &*self.model;
        let from = self.place[replica as usize];
        if from as usize >= model.nodes || from == to || STRICT && !self.fits(replica, to) {
            return None;
        }
        let kind = model.kind(replica);
        let service = model.service(replica);
        if !model.allows(kind, to) {
            return None;
        }
        if model.exclusive {
            let held = &self.keys[to as usize];
            if model.problem.kinds[kind].exclusive.iter().any(|key| held.contains(key)) {
                return None;
            }
        }
        let mut cost = self.service_shift(model, &model.rules[service], service, from, to)?;
        let need = model.need(kind);
        cost +=
            self.node_cost_with(to, |r| need[r], self.fill_change(to, Some(kind), None)) - self.node_cost[to as usize];
        cost += self.node_cost_with(from, |r| -need[r], self.fill_change(from, None, Some(kind)))
            - self.node_cost[from as usize];
        if !STRICT {
            cost += self.penalty_change(to, model.added_allocation(replica, to), &model.zero_need);
            cost += self.penalty_change(from, &model.zero_need, model.added_allocation(replica, from));
        }
        cost += model.move_cost(replica, to) - model.move_cost(replica, from);
        if model.gains {
            cost -= model.gain(kind, to) - model.gain(kind, from);
        }
        Some(cost + model.service_move * self.move_counts.change(service, self.moved_count_delta(replica, from, to)))
    }

    /// Returns the change in the number of moved replicas if this one goes from one node to another.
    #[inline]
    pub(super) fn moved_count_delta(&self, replica: u32, from: u32, to: u32) -> i64 {
        i64::from(self.model.has_moved(replica, to)) - i64::from(self.model.has_moved(replica, from))
    }
}
