mod admits;
mod chain;
mod histogram;
mod move_counts;
mod node_cost;
mod quality;
mod rules;
mod shift;
mod swap;
mod tallies;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::histogram::Histogram;
use self::move_counts::MoveCounts;
pub use self::quality::Quality;
use self::tallies::Tallies;
use crate::model::{Model, NO_NODE, ServiceRules};
use crate::{Cost, InvalidProblem, Problem};

/// A layout with incrementally maintained counts and costs, so that evaluating a change is cheap.
#[derive(Debug, Clone)]
pub struct State<'p> {
    model: Arc<Model<'p>>,
    place: Vec<u32>,
    /// The replicas on each node, in no particular order.
    members: Vec<Vec<u32>>,
    /// The position of each replica among the members of its node.
    rank: Vec<u32>,
    /// Usage minus soft capacity, by node and resource.
    over: Vec<i64>,
    /// Capacity minus usage and the transient resources of moved replicas, by node and resource.
    free: Vec<i64>,
    /// The cost of each node by itself.
    node_cost: Vec<i64>,
    /// The penalty for the exceeded capacities of each node.
    node_penalty: Vec<i64>,
    /// The penalty for each unit above the capacity, by resource.
    penalty: Vec<i64>,
    /// The sum of the replicas' fill, by node; see [`Problem::fill_scale`].
    fill: Vec<i64>,
    tallies: Tallies,
    histograms: Vec<Histogram>,
    /// The number of placed replicas of each service.
    placed: Vec<u32>,
    /// The exclusive resources that are taken on each node. One that is taken twice is listed twice.
    keys: Vec<Vec<u32>>,
    move_counts: MoveCounts,
    cost: Cost,
    /// The total overcommit across all nodes and resources.
    excess: i64,
    /// The number of violations of all rules except capacities.
    broken: i64,
}

impl<'p> State<'p> {
    /// Creates the state of a layout, in which each replica is on the given node, or unplaced.
    ///
    /// # Errors
    /// The problem does not pass [`Problem::check`], or the layout does not fit it.
    pub fn new(problem: &'p Problem, layout: &[Option<u32>]) -> Result<Self, InvalidProblem> {
        problem.check()?;
        problem.check_layout(layout)?;
        Ok(Self::new_unchecked(problem, layout))
    }

    /// Same as [`Self::new`] for a problem and a layout that have been checked.
    pub(crate) fn new_unchecked(problem: &'p Problem, layout: &[Option<u32>]) -> Self {
        let mut state = Self::empty(Arc::new(Model::new(problem)));
        for (replica, node) in (0..).zip(layout) {
            if let Some(node) = node {
                state.put(replica, *node);
            }
        }
        state
    }

    fn empty(model: Arc<Model<'p>>) -> Self {
        let problem = model.problem;
        let nodes = problem.nodes.len();
        let replicas = problem.replicas.len();
        let mut free: Vec<i64> = problem.nodes.iter().flat_map(|node| node.capacity.iter().copied()).collect();
        for (replica, start) in (0..).zip(&model.start) {
            if *start != NO_NODE {
                let kind = model.kind(replica);
                let held = model
                    .need(kind)
                    .iter()
                    .zip(model.added_allocation(replica, *start))
                    .map(|(need, non_transient_need)| need - non_transient_need);
                let free = &mut free[*start as usize * model.resources..][..model.resources];
                free.iter_mut().zip(held).for_each(|(free, held)| *free -= held);
            }
        }
        let domains = |(label, size): &(u32, u32)| (problem.labels[*label as usize].domains, *size);
        let histograms = model.rules.iter().flat_map(|rules| &rules.skews);
        let mut state = Self {
            place: vec![NO_NODE; replicas],
            members: vec![Vec::new(); nodes],
            rank: vec![0; replicas],
            over: problem
                .nodes
                .iter()
                .flat_map(|node| node.soft_capacity.iter().map(|soft_capacity| -soft_capacity))
                .collect(),
            excess: free.iter().map(|free| (-free).max(0)).sum(),
            free,
            node_cost: vec![0; nodes],
            node_penalty: vec![0; nodes],
            penalty: vec![0; model.resources],
            fill: vec![0; nodes],
            tallies: Tallies::new(model.tallies.iter().map(domains)),
            histograms: histograms.map(|skew| Histogram::new(skew.domains)).collect(),
            placed: vec![0; problem.services.len()],
            keys: vec![Vec::new(); nodes],
            move_counts: MoveCounts::new(model.rules.iter().map(|rules| rules.size)),
            cost: Cost::default(),
            broken: 0,
            model,
        };
        state.cost.unplaced = (0..replicas as u32).map(|replica| state.importance(replica)).sum();
        state.broken = (0..state.placed.len()).map(|service| state.missing_domains(service)).sum();
        for node in 0..nodes as u32 {
            state.node_cost[node as usize] = state.node_cost_with(node, |_| 0, 0);
        }
        state.cost.amount = state.node_cost.iter().sum();
        state
    }

    /// Places an unplaced replica on a node, whether the rules allow that or not.
    pub fn put(&mut self, replica: u32, node: u32) {
        let model = Arc::clone(&self.model);
        let kind = model.kind(replica);
        let service = model.service(replica);
        self.place[replica as usize] = node;
        self.rank[replica as usize] = self.members[node as usize].len() as u32;
        self.members[node as usize].push(replica);
        self.update_usage(&model, replica, node, 1);
        self.join(&model.rules[service], service, node);
        if model.exclusive {
            self.acquire_keys(&model.problem.kinds[kind].exclusive, node);
        }
        if model.has_moved(replica, node) {
            let before = self.move_counts.greatest();
            self.move_counts.add(service);
            self.cost.amount += model.service_move * (self.move_counts.greatest() - before);
        }
        self.broken += i64::from(!model.allows(kind, node));
        self.cost.amount += model.move_cost(replica, node) - model.gain(kind, node);
        self.cost.unplaced -= self.importance(replica);
    }

    /// Removes a replica from its node and returns that node.
    pub fn take(&mut self, replica: u32) -> Option<u32> {
        let node = self.node_of(replica)?;
        let model = Arc::clone(&self.model);
        let kind = model.kind(replica);
        let service = model.service(replica);
        self.place[replica as usize] = NO_NODE;
        let rank = self.rank[replica as usize] as usize;
        self.members[node as usize].swap_remove(rank);
        if let Some(drawn) = self.members[node as usize].get(rank) {
            self.rank[*drawn as usize] = rank as u32;
        }
        self.update_usage(&model, replica, node, -1);
        self.leave(&model.rules[service], service, node);
        if model.exclusive {
            self.release_keys(&model.problem.kinds[kind].exclusive, node);
        }
        if model.has_moved(replica, node) {
            let before = self.move_counts.greatest();
            self.move_counts.remove(service);
            self.cost.amount += model.service_move * (self.move_counts.greatest() - before);
        }
        self.broken -= i64::from(!model.allows(kind, node));
        self.cost.amount -= model.move_cost(replica, node) - model.gain(kind, node);
        self.cost.unplaced += self.importance(replica);
        Some(node)
    }

    /// Returns the node that the replica is on; `None` if it is unplaced.
    pub fn node_of(&self, replica: u32) -> Option<u32> {
        let node = self.place[replica as usize];
        (node != NO_NODE).then_some(node)
    }

    /// Returns the cost of the layout.
    pub fn cost(&self) -> Cost {
        self.cost
    }

    /// True if no capacity is exceeded and no rule is violated.
    pub fn is_valid(&self) -> bool {
        self.excess == 0 && self.broken == 0
    }

    /// Returns the node of each replica; `None` for an unplaced one.
    pub fn layout(&self) -> Vec<Option<u32>> {
        (0..self.place.len() as u32).map(|replica| self.node_of(replica)).collect()
    }

    pub(crate) fn model(&self) -> &Model<'p> {
        &self.model
    }

    /// Returns the replicas on the node, in no particular order.
    pub fn members(&self, node: u32) -> &[u32] {
        &self.members[node as usize]
    }

    /// Returns the node of each replica, or [`NO_NODE`].
    pub(crate) fn replica_nodes(&self) -> &[u32] {
        &self.place
    }

    /// Returns the node's free capacity by resource, which is negative where the capacity is exceeded.
    pub fn free(&self, node: u32) -> &[i64] {
        self.margins(node).1
    }

    /// Returns the violations and the cost of the layout.
    pub fn quality(&self) -> Quality {
        Quality { broken: self.broken, excess: self.excess, cost: self.cost }
    }

    pub(crate) fn importance(&self, replica: u32) -> i64 {
        self.model.problem.kinds[self.model.kind(replica)].importance
    }

    fn acquire_keys(&mut self, keys: &[u32], node: u32) {
        let held = &mut self.keys[node as usize];
        self.broken += keys.iter().filter(|key| held.contains(key)).count() as i64;
        held.extend(keys);
    }

    fn release_keys(&mut self, keys: &[u32], node: u32) {
        let held = &mut self.keys[node as usize];
        for key in keys {
            if let Some(at) = held.iter().position(|held| held == key) {
                held.swap_remove(at);
            }
        }
        self.broken -= keys.iter().filter(|key| held.contains(key)).count() as i64;
    }
}

impl State<'_> {
    /// Sets the penalty for each unit above the capacity, by resource. It counts in changes that are not strict.
    pub(crate) fn set_penalty(&mut self, penalty: Vec<i64>) {
        self.penalty = penalty;
        for node in 0..self.node_penalty.len() as u32 {
            self.node_penalty[node as usize] = self.penalty_of(node);
        }
    }

    /// Returns the total overcommit across all nodes and resources.
    pub(crate) fn excess(&self) -> i64 {
        self.excess
    }

    /// Returns the penalty for the node's exceeded capacities.
    #[inline]
    fn penalty_of(&self, node: u32) -> i64 {
        let free = &self.free[node as usize * self.model.resources..][..self.model.resources];
        free.iter().zip(&self.penalty).map(|(free, penalty)| penalty * (-free).max(0)).sum()
    }

    /// Returns the change in the node's penalty if it also held the amounts `joins` and no longer held `leaves`.
    #[inline]
    fn penalty_change(&self, node: u32, joins: &[i64], leaves: &[i64]) -> i64 {
        let free = &self.free[node as usize * self.model.resources..][..self.model.resources];
        let holds = joins.iter().zip(leaves);
        let after = free.iter().zip(&self.penalty).zip(holds);
        let after = after.map(|((free, penalty), (joins, leaves))| penalty * (joins - leaves - free).max(0));
        after.sum::<i64>() - self.node_penalty[node as usize]
    }

    /// Returns the change in the cost of traffic with one more replica of the service on the node.
    #[inline]
    fn traffic_insertion_cost(&self, rules: &ServiceRules, node: u32) -> i64 {
        let mut cost = 0;
        for flow in &rules.flows {
            let count = |tally| i64::from(self.count_in_domain(tally, flow.pair.label, node).unwrap_or(0));
            cost -= (count(flow.pair.theirs) * flow.theirs - count(flow.pair.own) * flow.own).clamp(0, flow.own);
        }
        cost
    }

    /// Returns the change in the cost of traffic if a replica of the service moves between two nodes.
    #[inline]
    fn traffic_shift(&self, rules: &ServiceRules, from: u32, to: u32) -> i64 {
        let mut cost = 0;
        for flow in &rules.flows {
            let label = flow.pair.label;
            if self.model.domain(label, from) == self.model.domain(label, to) {
                continue;
            }
            let gain = |node, itself: u32| {
                let own = self.count_in_domain(flow.pair.own, label, node).map_or(0, |count| count - itself);
                let theirs = self.count_in_domain(flow.pair.theirs, label, node).unwrap_or(0);
                (i64::from(theirs) * flow.theirs - i64::from(own) * flow.own).clamp(0, flow.own)
            };
            cost += gain(from, 1) - gain(to, 0);
        }
        cost
    }
}
