use super::Annealer;
use super::smoothing::Smoothing;
use crate::model::NO_NODE;

/// The threshold for choosing a chain move, in which one replica displaces another. Each step draws a random number below 1024.
const CHAIN_THRESHOLD: usize = 512;
/// From [`CHAIN_THRESHOLD`] up to this number, the step considers a swap of two replicas.
const SWAP_THRESHOLD: usize = CHAIN_THRESHOLD + 160;
/// From [`SWAP_THRESHOLD`] up to this number, the step rearranges a node. That is rare, since it takes as long as a hundred other
/// steps. From here on, the step considers a shift of one replica.
const REARRANGE_THRESHOLD: usize = SWAP_THRESHOLD + 32;

/// The same as [`CHAIN_THRESHOLD`] while capacities may be exceeded. Chains are rarer then, since two shifts have the same effect.
const EXCESS_CHAIN: usize = 100;
/// The same as [`SWAP_THRESHOLD`] while capacities may be exceeded. From here on, the step considers a shift of one replica.
const EXCESS_SWAP: usize = EXCESS_CHAIN + 400;

/// The sample sizes for choosing a small replica to move, and one to displace.
const CANDIDATES: usize = 3;
const PARTNERS: usize = 4;

impl Annealer<'_, '_> {
    /// Considers one random change.
    #[inline]
    pub(super) fn step(&mut self) {
        let roll = self.random.below(1024);
        let replica = self.pick();
        if self.overcommit_penalty.is_set() {
            match roll {
                0..EXCESS_CHAIN => self.chain::<false>(replica),
                EXCESS_CHAIN..EXCESS_SWAP => self.swap::<false>(replica),
                _ => self.shift::<false>(replica),
            }
        } else {
            match roll {
                0..CHAIN_THRESHOLD => self.chain::<true>(replica),
                CHAIN_THRESHOLD..SWAP_THRESHOLD => self.swap::<true>(replica),
                SWAP_THRESHOLD..REARRANGE_THRESHOLD if !self.smoothing.as_ref().is_some_and(Smoothing::is_on) => {
                    self.rearrange(replica)
                }
                _ => self.shift::<true>(replica),
            }
        }
    }

    /// Picks a movable replica. Among small ones it is mostly the largest of a few, which saves most for the price of one move.
    #[inline]
    fn pick(&mut self) -> u32 {
        // Occasionally pick uniformly, so that the smallest replicas move too, especially the last ones on a node.
        if self.smoothing.is_some() && self.random.below(8) == 0 {
            let node = self.random.below(self.state.model().nodes) as u32;
            if let Some(member) = self.random_movable_replica(node) {
                return member;
            }
        }
        let mut any = || self.movable[self.random.below(self.movable.len())];
        let first = any();
        let Some(smoothing) = &self.smoothing else { return first };
        let larger = |best, next| if smoothing.size(next) > smoothing.size(best) { next } else { best };
        (1..CANDIDATES).map(|_| any()).fold(first, larger)
    }

    /// Picks a replica on the node that `replica` could take the place of. Among small ones it is the most similar of a few.
    #[inline]
    fn partner(&mut self, replica: u32, node: u32) -> Option<u32> {
        let mut best = self.random_movable_replica(node)?;
        for _ in 1..if self.smoothing.is_some() { PARTNERS } else { 1 } {
            if let Some((next, smoothing)) = self.random_movable_replica(node).zip(self.smoothing.as_ref()) {
                let difference = |other| (smoothing.size(other) - smoothing.size(replica)).abs();
                best = if difference(next) < difference(best) { next } else { best };
            }
        }
        Some(best)
    }

    /// Returns what the smoothing adds to the cost of a change. Each part is a node, with the replicas that join and leave it.
    #[inline]
    fn smoothed<const N: usize>(&self, parts: [(u32, Option<u32>, Option<u32>); N]) -> i64 {
        let Some(smoothing) = self.smoothing.as_ref().filter(|smoothing| smoothing.is_on()) else { return 0 };
        parts.into_iter().map(|(node, joins, leaves)| smoothing.change(&self.state, node, joins, leaves)).sum::<f32>()
            as i64
    }

    /// Picks a random destination node for a replica.
    fn target(&mut self, replica: u32) -> Option<u32> {
        let model = self.state.model();
        let home = model.start[replica as usize];
        let kind = model.kind(replica);
        // The smoothing causes moves that turn out to be needless.
        let may_return = self.has_transient || self.smoothing.is_some() && self.state.node_of(replica) != Some(home);
        if may_return && home != NO_NODE && self.random.below(8) == 0 {
            return Some(home);
        }
        self.feasible_nodes.draw(kind, &mut self.random)
    }

    /// True if a replica could ever be on the node.
    fn is_feasible(&self, replica: u32, node: u32) -> bool {
        let model = self.state.model();
        self.feasible_nodes.holds(model.kind(replica), node) || model.start[replica as usize] == node
    }

    /// Picks a random replica on the node, and returns it if it may move.
    fn random_movable_replica(&mut self, node: u32) -> Option<u32> {
        let members = self.state.members(node);
        if members.is_empty() {
            return None;
        }
        let member = members[self.random.below(members.len())];
        self.is_movable[member as usize].then_some(member)
    }

    /// The Metropolis criterion: accepts every improvement, and a positive cost at random.
    fn accepts(&mut self, cost: i64) -> bool {
        cost <= 0 || cost as f64 <= self.temperature.now() * self.noise.next(&mut self.random)
    }

    fn shift<const STRICT: bool>(&mut self, replica: u32) {
        if let Some(node) = self.target(replica)
            && let Some(cost) = self.state.shift_cost_delta::<STRICT>(replica, node)
            && let from = self.state.replica_nodes()[replica as usize]
            && self
                .accepts(cost.saturating_add(self.smoothed([(node, Some(replica), None), (from, None, Some(replica))])))
        {
            self.change(&[(replica, node)]);
        }
    }

    fn swap<const STRICT: bool>(&mut self, replica: u32) {
        if let Some(one) = self.state.node_of(replica)
            && let Some(two) = self.target(replica)
            && let Some(other) = self.partner(replica, two)
            && self.is_feasible(other, one)
            && let Some(cost) = self.state.swap_cost_delta::<STRICT>(replica, other)
            && let parts = [(two, Some(replica), Some(other)), (one, Some(other), Some(replica))]
            && self.accepts(cost.saturating_add(self.smoothed(parts)))
        {
            self.change(&[(replica, two), (other, one)]);
        }
    }

    /// Lets a replica take the place of another, which mostly goes back to its start node. A moved replica holds
    /// transient resources on two nodes, so many replicas can only move when another one moves back.
    fn chain<const STRICT: bool>(&mut self, replica: u32) {
        let Some(node) = self.target(replica) else { return };
        let Some(other) = self.partner(replica, node) else { return };
        let home = self.state.model().start[other as usize];
        let returns_to_start = self.has_transient && home != NO_NODE && home != node && self.random.below(8) > 0;
        let to = if returns_to_start { Some(home) } else { self.target(other) };
        if let Some(to) = to
            && let Some(cost) = self.state.chain_cost_delta::<STRICT>(replica, other, to)
            && let from = self.state.replica_nodes()[replica as usize]
            && let parts = [(node, Some(replica), Some(other)), (to, Some(other), None), (from, None, Some(replica))]
            && self.accepts(cost.saturating_add(self.smoothed(parts)))
        {
            self.change(&[(replica, node), (other, to)]);
        }
    }
}
