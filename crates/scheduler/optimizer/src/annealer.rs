mod best;
mod feasible_nodes;
mod overcommit_penalty;
mod rearrange;
mod smoothing;
mod steps;
mod temperature;

use crate::State;
use crate::annealer::best::Best;
use crate::annealer::feasible_nodes::FeasibleNodes;
use crate::annealer::overcommit_penalty::OvercommitPenalty;
use crate::annealer::smoothing::Smoothing;
use crate::annealer::temperature::{Noise, Temperature};
use crate::effort::{Effort, Progress};
use crate::model::NO_NODE;
use crate::random::Random;
use crate::shared_best::SharedBest;
use crate::state::Quality;

/// The number of steps between two checks of the clock, after each of which the temperature is updated.
const CLOCK_CHECK_INTERVAL: u64 = 256;

/// One thread's search: simulated annealing over changes of one to a few replicas.
///
/// Shifts and swaps are cheap and frequent. Chains work around resources that are held on two nodes at once. Rearrangements free capacity
/// for large replicas. Every change satisfies the hard rules, except that nodes may be temporarily overcommitted at a rising cost; see
/// [`OvercommitPenalty`]. A layout can become the best only if it is no more overcommitted than the initial one.
pub(crate) struct Annealer<'p, 'a> {
    state: State<'p>,
    effort: &'a Effort<'a>,
    /// The step budget of this thread.
    limit: Option<u64>,
    random: Random,
    noise: Noise,
    temperature: Temperature,
    best: Best,
    /// True if this thread may temporarily overcommit nodes, which makes large replicas easier to move. Every second thread does. The
    /// others stay feasible and start hotter, to reach the layouts that need a high temperature.
    may_overcommit: bool,
    overcommit_penalty: OvercommitPenalty,
    /// Replaces temperature and overcommit in every second thread, if replicas are small.
    smoothing: Option<Smoothing>,
    feasible_nodes: FeasibleNodes,
    /// True if there are transient resources, which a moved replica keeps consuming on its original node.
    has_transient: bool,
    /// The replicas that may move.
    movable: Vec<u32>,
    is_movable: Vec<bool>,
    /// Movable replicas that are unplaced. Some of them may have been placed since.
    unplaced: Vec<u32>,
    /// The replicas that a rearrangement has removed from their nodes, with those nodes.
    taken: Vec<(u32, u32)>,
    steps: u64,
}

impl<'p, 'a> Annealer<'p, 'a> {
    pub(crate) fn new(state: State<'p>, effort: &'a Effort<'a>, limit: Option<u64>, thread: u64) -> Self {
        let is_movable: Vec<bool> = state.model().problem.replicas.iter().map(|replica| replica.movable).collect();
        let movable: Vec<u32> = (0..is_movable.len() as u32).filter(|replica| is_movable[*replica as usize]).collect();
        let unplaced = movable.iter().copied().filter(|replica| state.node_of(*replica).is_none()).collect();
        let may_overcommit = thread.is_multiple_of(2);
        // The smoothing needs to know the length of the search.
        let is_smooth = may_overcommit && (limit.is_some() || effort.spent.is_some());
        let smoothing = is_smooth.then(|| Smoothing::new(state.model(), movable.len())).flatten();
        // Small replicas fit almost anywhere, and looking that up would only miss the cache.
        let max_pairs = if smoothing.is_some() { 0 } else { limit.map_or(usize::MAX, |limit| limit as usize) };
        Self {
            effort,
            limit,
            random: Random::new(effort.seed ^ thread.wrapping_mul(0xd1b5_4a32_d192_ed03)),
            noise: Noise::new(),
            temperature: Temperature::new(movable.len()),
            best: Best::new(&state),
            may_overcommit,
            smoothing,
            overcommit_penalty: OvercommitPenalty::new(),
            feasible_nodes: FeasibleNodes::new(state.model(), max_pairs),
            has_transient: state.model().problem.resources.iter().any(|resource| resource.transient),
            movable,
            is_movable,
            unplaced,
            taken: Vec::new(),
            steps: 0,
            state,
        }
    }

    /// Searches until the budget is exhausted. Returns the number of steps.
    pub(crate) fn run(mut self, shared: &SharedBest, progress: &mut dyn FnMut(&Progress)) -> u64 {
        if self.movable.is_empty() || self.state.model().nodes == 0 {
            return 0;
        }
        let mut reported = self.best.quality();
        while !self.should_stop() {
            let spent = self.spent();
            if let Some((smoothing, spent)) = self.smoothing.as_mut().zip(spent) {
                smoothing.update(spent, &self.state);
            } else if self.temperature.update(spent, self.steps) {
                self.restore_best(shared);
                let is_long = spent.is_some() && self.temperature.is_full();
                let allows_excess = self.may_overcommit && is_long && self.unplaced.is_empty();
                self.temperature.begin(&self.state, &self.movable, allows_excess, &mut self.random);
                if allows_excess {
                    self.overcommit_penalty.begin(&mut self.state, self.temperature.now());
                }
            }
            let ends = spent.is_some_and(|spent| self.overcommit_penalty.update(spent, &mut self.state));
            if ends && !self.best.is_acceptable(&self.state) {
                self.restore_best(shared);
            }
            if self.best.quality() < reported {
                reported = self.best.quality();
                progress(&Progress { cost: reported.cost, steps: self.steps });
            }
            for _ in 0..CLOCK_CHECK_INTERVAL {
                self.step();
            }
            self.steps += CLOCK_CHECK_INTERVAL;
        }
        shared.exchange(self.best.quality(), self.best.replica_nodes(&self.state));
        self.steps
    }

    fn should_stop(&self) -> bool {
        self.limit.is_some_and(|limit| self.steps >= limit) || (self.effort.stop)()
    }

    /// Returns the fraction of the budget used, from 0 to 1, if known.
    fn spent(&self) -> Option<f64> {
        match (self.limit, self.effort.spent) {
            (Some(limit), _) => Some(self.steps as f64 / limit.max(1) as f64),
            (None, Some(spent)) => Some(spent()),
            (None, None) => None,
        }
    }

    /// Restores the best layout found by any thread.
    fn restore_best(&mut self, shared: &SharedBest) {
        let own = self.best.replica_nodes(&self.state).to_vec();
        let (quality, places) = shared.exchange(self.best.quality(), &own).unwrap_or((self.best.quality(), own));
        for (replica, node) in (0..).zip(&places) {
            if self.state.node_of(replica).is_some_and(|now| now != *node) {
                self.state.take(replica);
            }
        }
        for (replica, node) in (0..).zip(&places) {
            if *node != NO_NODE && self.state.node_of(replica).is_none() {
                self.state.put(replica, *node);
            }
        }
        self.best.set_to_current(quality);
        let unplaced = self.movable.iter().copied().filter(|replica| self.state.node_of(*replica).is_none());
        self.unplaced = unplaced.collect();
    }

    /// Reassigns replicas. The caller must have checked feasibility.
    fn change(&mut self, to: &[(u32, u32)]) {
        for (replica, _) in to {
            let from = self.state.take(*replica).unwrap_or(NO_NODE);
            self.best.record_move(*replica, from);
        }
        to.iter().for_each(|(replica, node)| self.state.put(*replica, *node));
        self.overcommit_penalty.record(self.best.is_acceptable(&self.state));
        self.best.compare(&self.state);
    }

    fn quality(&self) -> Quality {
        self.state.quality()
    }
}
