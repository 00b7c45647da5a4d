use super::State;

impl State<'_> {
    /// Returns the cost delta of swapping two placed replicas; `None` if that would violate a rule, or if a rule links their services.
    pub fn swap(&self, first: u32, second: u32) -> Option<i64> {
        self.swap_cost_delta::<true>(first, second)
    }

    /// Same as [`Self::swap`]. Unless it is `STRICT`, capacities may be exceeded, and the penalty counts as a cost.
    #[inline]
    pub(crate) fn swap_cost_delta<const STRICT: bool>(&self, first: u32, second: u32) -> Option<i64> {
        let model = &*self.model;
        let one = self.place[first as usize];
        let two = self.place[second as usize];
        if one as usize >= model.nodes || two as usize >= model.nodes || one == two {
            return None;
        }
        let fits = || self.fits_replacing(first, second, two) && self.fits_replacing(second, first, one);
        if STRICT && !fits() {
            return None;
        }
        let kind = model.kind(first);
        let other_kind = model.kind(second);
        if !model.allows(kind, two) || !model.allows(other_kind, one) {
            return None;
        }
        if model.exclusive
            && !(self.exclusive_keys_free(kind, other_kind, two) && self.exclusive_keys_free(other_kind, kind, one))
        {
            return None;
        }
        let service = model.service(first);
        let other = model.service(second);
        let away = self.moved_count_delta(first, one, two);
        let other_away = self.moved_count_delta(second, two, one);
        let mut cost = if service == other {
            // Replicas of one service count alike, so nothing changes for its rules. Only the number of moved replicas can change.
            model.service_move * self.move_counts.change(service, away + other_away)
        } else {
            let rules = &model.rules[service];
            if rules.is_linked_with(other) {
                return None;
            }
            self.service_shift(model, rules, service, one, two)?
                + self.service_shift(model, &model.rules[other], other, two, one)?
                + model.service_move * self.move_counts.change_of_two((service, away), (other, other_away))
        };
        let need = model.need(kind);
        let others = model.need(other_kind);
        let fill = self.fill_change(two, Some(kind), Some(other_kind));
        cost += self.node_cost_with(two, |r| need[r] - others[r], fill) - self.node_cost[two as usize];
        let fill = self.fill_change(one, Some(other_kind), Some(kind));
        cost += self.node_cost_with(one, |r| others[r] - need[r], fill) - self.node_cost[one as usize];
        if !STRICT {
            cost += self.penalty_change(two, model.added_allocation(first, two), model.added_allocation(second, two));
            cost += self.penalty_change(one, model.added_allocation(second, one), model.added_allocation(first, one));
        }
        cost += model.move_cost(first, two) - model.move_cost(first, one);
        cost += model.move_cost(second, one) - model.move_cost(second, two);
        if model.gains {
            cost -= model.gain(kind, two) - model.gain(kind, one);
            cost -= model.gain(other_kind, one) - model.gain(other_kind, two);
        }
        Some(cost)
    }

    /// True if all exclusive resources that the kind `joins` needs are free on the node once a replica of the kind `leaves` has left.
    pub(super) fn exclusive_keys_free(&self, joins: usize, leaves: usize, node: u32) -> bool {
        let kinds = &self.model.problem.kinds;
        let held = &self.keys[node as usize];
        kinds[joins].exclusive.iter().all(|key| !held.contains(key) || kinds[leaves].exclusive.contains(key))
    }
}
