use super::State;

impl State<'_> {
    /// Returns the change in cost if `first` took the place of `second`, and `second` went on to a third node. Returns `None` if that would
    /// violate a rule, or if a rule binds the services of the two replicas to each other.
    pub fn chain(&self, first: u32, second: u32, to: u32) -> Option<i64> {
        self.chain_cost_delta::<true>(first, second, to)
    }

    /// Same as [`Self::chain`]. Unless it is `STRICT`, capacities may be exceeded, and the penalty counts as a cost.
    #[inline]
    pub(crate) fn chain_cost_delta<const STRICT: bool>(&self, first: u32, second: u32, to: u32) -> Option<i64> {
        let model = &*self.model;
        let one = self.place[first as usize];
        let two = self.place[second as usize];
        if one as usize >= model.nodes || two as usize >= model.nodes || one == two || to == one || to == two {
            return None;
        }
        if STRICT && !(self.fits_replacing(first, second, two) && self.fits(second, to)) {
            return None;
        }
        let kind = model.kind(first);
        let other_kind = model.kind(second);
        if !model.allows(kind, two) || !model.allows(other_kind, to) {
            return None;
        }
        if model.exclusive {
            let held = &self.keys[to as usize];
            let taken = model.problem.kinds[other_kind].exclusive.iter().any(|key| held.contains(key));
            if taken || !self.exclusive_keys_free(kind, other_kind, two) {
                return None;
            }
        }
        let service = model.service(first);
        let other = model.service(second);
        let away = self.moved_count_delta(first, one, two);
        let other_away = self.moved_count_delta(second, two, to);
        let mut cost = if service == other {
            // For the service's rules, this is equivalent to a single move from the first node to the last.
            self.service_shift(model, &model.rules[service], service, one, to)?
                + model.service_move * self.move_counts.change(service, away + other_away)
        } else {
            let rules = &model.rules[service];
            if rules.is_linked_with(other) {
                return None;
            }
            self.service_shift(model, rules, service, one, two)?
                + self.service_shift(model, &model.rules[other], other, two, to)?
                + model.service_move * self.move_counts.change_of_two((service, away), (other, other_away))
        };
        let need = model.need(kind);
        let others = model.need(other_kind);
        let fill = self.fill_change(two, Some(kind), Some(other_kind));
        cost += self.node_cost_with(two, |r| need[r] - others[r], fill) - self.node_cost[two as usize];
        let fill = self.fill_change(one, None, Some(kind));
        cost += self.node_cost_with(one, |r| -need[r], fill) - self.node_cost[one as usize];
        let fill = self.fill_change(to, Some(other_kind), None);
        cost += self.node_cost_with(to, |r| others[r], fill) - self.node_cost[to as usize];
        if !STRICT {
            cost += self.penalty_change(two, model.added_allocation(first, two), model.added_allocation(second, two));
            cost += self.penalty_change(one, &model.zero_need, model.added_allocation(first, one));
            cost += self.penalty_change(to, model.added_allocation(second, to), &model.zero_need);
        }
        cost += model.move_cost(first, two) - model.move_cost(first, one);
        cost += model.move_cost(second, to) - model.move_cost(second, two);
        if model.gains {
            cost -= model.gain(kind, two) - model.gain(kind, one);
            cost -= model.gain(other_kind, to) - model.gain(other_kind, two);
        }
        Some(cost)
    }
}
