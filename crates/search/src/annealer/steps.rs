use super::Annealer;
use crate::model::NOWHERE;

/// Each step draws a number below 1024. Below this one, the step considers a chain of two replicas.
const CHAIN: usize = 512;
/// From [`CHAIN`] up to this number, the step considers a swap of two replicas.
const SWAP: usize = CHAIN + 160;
/// From [`SWAP`] up to this number, the step rearranges a node. That is rare, since it takes as long as a hundred other
/// steps. From here on, the step considers a shift of one replica.
const REARRANGE: usize = SWAP + 32;

/// The same as [`CHAIN`] while capacities may be exceeded. Chains are rarer then, since two shifts have the same effect.
const EXCESS_CHAIN: usize = 100;
/// The same as [`SWAP`] while capacities may be exceeded. From here on, the step considers a shift of one replica.
const EXCESS_SWAP: usize = EXCESS_CHAIN + 400;

impl Annealer<'_, '_> {
    /// Considers one random change.
    #[inline]
    pub(super) fn step(&mut self) {
        let dice = self.random.below(1024);
        let replica = self.movable[self.random.below(self.movable.len())];
        if self.excess_price.is_set() {
            match dice {
                0..EXCESS_CHAIN => self.chain::<false>(replica),
                EXCESS_CHAIN..EXCESS_SWAP => self.swap::<false>(replica),
                _ => self.shift::<false>(replica),
            }
        } else {
            match dice {
                0..CHAIN => self.chain::<true>(replica),
                CHAIN..SWAP => self.swap::<true>(replica),
                SWAP..REARRANGE => self.rearrange(replica),
                _ => self.shift::<true>(replica),
            }
        }
    }

    /// Returns a random node for a replica to go to.
    fn target(&mut self, replica: u32) -> Option<u32> {
        let model = self.state.model();
        let home = model.start[replica as usize];
        let kind = model.kind(replica);
        if self.has_transient && home != NOWHERE && self.random.below(8) == 0 {
            return Some(home);
        }
        self.possible_nodes.draw(kind, &mut self.random)
    }

    /// True if a replica could ever be on the node.
    fn could_go(&self, replica: u32, node: u32) -> bool {
        let model = self.state.model();
        self.possible_nodes.holds(model.kind(replica), node) || model.start[replica as usize] == node
    }

    /// Picks a random replica on the node, and returns it if it may move.
    fn any_member(&mut self, node: u32) -> Option<u32> {
        let members = self.state.members(node);
        if members.is_empty() {
            return None;
        }
        let member = members[self.random.below(members.len())];
        self.is_movable[member as usize].then_some(member)
    }

    /// True if the search accepts a change with this cost. Chance decides if the cost is positive.
    fn accepts(&mut self, cost: i64) -> bool {
        cost <= 0 || cost as f64 <= self.temperature.now() * self.noise.next(&mut self.random)
    }

    fn shift<const STRICT: bool>(&mut self, replica: u32) {
        if let Some(node) = self.target(replica)
            && let Some(cost) = self.state.shift_if::<STRICT>(replica, node)
            && self.accepts(cost)
        {
            self.change(&[(replica, node)]);
        }
    }

    fn swap<const STRICT: bool>(&mut self, replica: u32) {
        if let Some(one) = self.state.node_of(replica)
            && let Some(two) = self.target(replica)
            && let Some(other) = self.any_member(two)
            && self.could_go(other, one)
            && let Some(cost) = self.state.swap_if::<STRICT>(replica, other)
            && self.accepts(cost)
        {
            self.change(&[(replica, two), (other, one)]);
        }
    }

    /// Lets a replica take the place of another, which mostly goes back to its start node. A moved replica holds
    /// transient resources on two nodes, so many replicas can only move when another one moves back.
    fn chain<const STRICT: bool>(&mut self, replica: u32) {
        let Some(node) = self.target(replica) else { return };
        let Some(other) = self.any_member(node) else { return };
        let home = self.state.model().start[other as usize];
        let goes_home = self.has_transient && home != NOWHERE && home != node && self.random.below(8) > 0;
        let to = if goes_home { Some(home) } else { self.target(other) };
        if let Some(to) = to
            && let Some(cost) = self.state.chain_if::<STRICT>(replica, other, to)
            && self.accepts(cost)
        {
            self.change(&[(replica, node), (other, to)]);
        }
    }
}
