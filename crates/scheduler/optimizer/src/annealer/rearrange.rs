use std::cmp::Ordering;

use super::Annealer;
use crate::model::NO_NODE;
use crate::state::Quality;

/// The maximum number of replicas evicted in one rearrangement.
const MAX_EVICTIONS: usize = 7;

/// The number of candidate nodes tried per evicted replica.
const CANDIDATE_NODES: usize = 64;

/// The conditions for keeping a rearrangement.
struct AcceptanceCriteria {
    /// The quality of the placement before the rearrangement.
    quality: Quality,
    /// The maximum acceptable cost increase.
    max_rise: f64,
    /// True if the rearrangement places a replica that was unplaced.
    is_new: bool,
}

impl AcceptanceCriteria {
    fn is_attainable(&self, now: Quality) -> bool {
        self.is_new || (now.cost.amount - self.quality.cost.amount) as f64 <= self.max_rise
    }

    fn is_reached(&self, now: Quality) -> bool {
        now.excess <= self.quality.excess
            && now.broken <= self.quality.broken
            && match now.cost.unplaced.cmp(&self.quality.cost.unplaced) {
                Ordering::Less => true,
                Ordering::Equal => (now.cost.amount - self.quality.cost.amount) as f64 <= self.max_rise,
                Ordering::Greater => false,
            }
    }
}

impl Annealer<'_, '_> {
    /// Moves a replica to a random node, evicting others as needed and reinserting them greedily.
    pub(super) fn rearrange(&mut self, replica: u32) {
        let replica = match self.unplaced.len() {
            0 => replica,
            count => {
                let at = self.random.below(count);
                let unplaced = self.unplaced[at];
                if self.state.node_of(unplaced).is_some() {
                    self.unplaced.swap_remove(at);
                    return;
                }
                unplaced
            }
        };
        let node = self.random.below(self.state.model().nodes) as u32;
        if self.state.node_of(replica) == Some(node) || !self.state.could_hold(replica, node) {
            return;
        }
        let before = self.quality();
        let goal = AcceptanceCriteria {
            quality: before,
            max_rise: self.temperature.now() * self.noise.next(&mut self.random),
            is_new: self.state.node_of(replica).is_none(),
        };
        let is_better = self.evict_for(replica, node) && {
            self.state.put(replica, node);
            self.reinsert_evicted(replica, &goal)
        };
        if is_better && goal.is_reached(self.quality()) {
            for (replica, from) in self.taken.drain(..) {
                self.best.record_move(replica, from);
                if self.state.node_of(replica).is_none() {
                    self.unplaced.push(replica);
                }
            }
            self.best.compare(&self.state);
        } else {
            self.undo();
        }
    }

    /// Removes the replica from its node, and others from `node` until that admits the replica. Returns false if that fails.
    fn evict_for(&mut self, replica: u32, node: u32) -> bool {
        self.take(replica);
        let left = self.taken[0].1;
        if left != NO_NODE && !self.evict_dependents(left) {
            return false;
        }
        let mut more = self.random.below(3);
        loop {
            let fits = self.state.fits(replica, node);
            if fits && more == 0 {
                return self.move_affinity_targets(replica, left, node) && self.state.admits(replica, node);
            }
            more -= usize::from(fits);
            let members = self.state.members(node);
            if members.is_empty() || self.taken.len() > MAX_EVICTIONS {
                return false;
            }
            let mut other = members[self.random.below(members.len())];
            // Prefer a useful victim: a large replica is hard to place again, and one that uses nothing scarce frees nothing.
            for _ in 0..3 {
                if self.state.eviction_helps(other, replica, node) {
                    break;
                }
                other = members[self.random.below(members.len())];
            }
            if !self.is_movable[other as usize] {
                return false;
            }
            self.take(other);
        }
    }

    /// Evicts the replicas near `node` whose affinity depended on an evicted one. They are placed again like the others.
    fn evict_dependents(&mut self, node: u32) -> bool {
        let mut index = 0;
        while let Some((taken, _)) = self.taken.get(index).copied() {
            while let Some(service) = self.state.stranded_service(self.state.model().service(taken), node) {
                match self.member(service, node) {
                    Some(member) if self.taken.len() <= MAX_EVICTIONS => self.take(member),
                    _ => return false,
                }
            }
            index += 1;
        }
        true
    }

    /// Moves this replica's affinity targets along with it to the new node.
    fn move_affinity_targets(&mut self, replica: u32, left: u32, node: u32) -> bool {
        while let Some(service) = self.state.unmet_affinity(self.state.model().service(replica), node) {
            let Some(member) = (left != NO_NODE).then(|| self.member(service, left)).flatten() else { return false };
            self.take(member);
            if !self.state.admits(member, node) {
                return false;
            }
            self.state.put(member, node);
        }
        true
    }

    /// Returns a movable replica of the service on the node, if there is one.
    fn member(&self, service: usize, node: u32) -> Option<u32> {
        let mut members = self.state.members(node).iter().copied();
        members.find(|member| self.is_movable[*member as usize] && self.state.model().service(*member) == service)
    }

    /// Places the removed replicas other than `replica`, each where it costs least. Random deviations grow with the temperature.
    fn reinsert_evicted(&mut self, replica: u32, goal: &AcceptanceCriteria) -> bool {
        let nodes = self.state.model().nodes;
        let temperature = self.temperature.now();
        let left = self.taken[0].1;
        for index in 1..self.taken.len() {
            // The replicas that are still to be placed will hardly lower the cost. Most attempts end here.
            if !goal.is_attainable(self.quality()) {
                return false;
            }
            let (other, _) = self.taken[index];
            if self.state.node_of(other).is_some() {
                continue;
            }
            let home = self.state.model().start[other as usize];
            let offset = self.random.below(nodes);
            let looks = (0..nodes.min(CANDIDATE_NODES)).map(|look| ((offset + look) % nodes) as u32);
            let mut best = None;
            let mut min = f64::INFINITY;
            for to in looks.chain([home, left]).filter(|to| *to != NO_NODE) {
                let Some(cost) = self.state.placement_cost_delta(other, to) else { continue };
                let cost = cost as f64 + temperature * self.noise.next(&mut self.random);
                if cost < min {
                    best = Some(to);
                    min = cost;
                }
            }
            match best {
                Some(to) => self.state.put(other, to),
                // A replica may be left unplaced only for one that is more important.
                None if left == NO_NODE && self.state.importance(other) < self.state.importance(replica) => {}
                None => return false,
            }
        }
        true
    }

    fn take(&mut self, replica: u32) {
        let from = self.state.take(replica).unwrap_or(NO_NODE);
        self.taken.push((replica, from));
    }

    /// Puts all replicas back where they were.
    fn undo(&mut self) {
        for (replica, _) in &self.taken {
            self.state.take(*replica);
        }
        for (replica, from) in self.taken.drain(..) {
            if from != NO_NODE {
                self.state.put(replica, from);
            }
        }
    }
}
