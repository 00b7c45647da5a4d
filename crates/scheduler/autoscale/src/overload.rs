//! Finds moves that relieve nodes whose expected CPU peak exceeds their capacity.
//!
//! Replicas grow only into free capacity, so a node can be overloaded while within its reservations. Its peak is the sum of its replicas'
//! means and headroom. Replicas of one service peak together, so their headroom adds up. Different services count as independent, so
//! theirs adds in quadrature, like standard deviations.

use icefield_spec::Cpu;

/// The fraction of its node's CPU that a move must free to be worth a restart, unless it removes all of the excess.
const MIN_RELIEF: f64 = 0.01;
/// The cores of excess that one point of `move_cost` outweighs. A rebalance puts the same price on a busy node.
const CORES_PER_POINT: f64 = 0.01;
/// The maximum number of replicas considered for a move.
const MAX_CANDIDATES: usize = 64;
/// One move per day is allowed for this many replicas.
const REPLICAS_PER_MOVE: usize = 5;
/// The percentage of a node's CPU that its replicas do not grow into.
const CPU_HEADROOM_PERCENT: u64 = 10;

/// The expected CPU usage of a replica or node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Load {
    /// The mean usage, in cores.
    mean: f64,
    /// The square of the cores that its peaks need above the mean.
    headroom_squared: f64,
}

impl Load {
    /// Creates the load of a replica that uses `mean` cores, and `headroom` more at its peak.
    pub fn new(mean: f32, headroom: f32) -> Self {
        Self { mean: mean.into(), headroom_squared: f64::from(headroom).powi(2) }
    }

    /// Returns the mean and the peak.
    pub fn as_cpu(self) -> [Cpu; 2] {
        [self.mean, self.peak()].map(|cores| Cpu::from_millis((cores * 1e3).round() as u64))
    }

    fn peak(self) -> f64 {
        self.mean + self.headroom_squared.sqrt()
    }

    /// Returns the load of a node after the number of replicas with the load `each` has changed there.
    fn with(self, each: Self, (before, after): (usize, usize)) -> Self {
        let more = |power: i32| (after as f64).powi(power) - (before as f64).powi(power);
        Self {
            mean: self.mean + more(1) * each.mean,
            headroom_squared: (self.headroom_squared + more(2) * each.headroom_squared).max(0.0),
        }
    }
}

/// The replicas of one node.
#[derive(Debug, Clone)]
pub struct LoadedNode {
    /// The node's CPU capacity.
    pub cpu: Cpu,
    /// The service of each replica, as an index of the loads.
    pub services: Vec<usize>,
    /// The CPU reserved for replicas without usage metrics. It counts only when the node is a move's destination.
    pub unmeasured: Cpu,
}

impl LoadedNode {
    /// Creates a node on which all replicas were measured.
    pub const fn new(cpu: Cpu, services: Vec<usize>) -> Self {
        Self { cpu, services, unmeasured: Cpu::from_millis(0) }
    }

    pub(crate) fn cores(&self) -> f64 {
        self.cpu.millis() as f64 / 1e3
    }

    fn count(&self, service: usize) -> usize {
        self.services.iter().filter(|own| **own == service).count()
    }

    fn load(&self, loads: &[Load]) -> Load {
        let mut services = self.services.clone();
        services.sort_unstable();
        let add = |sum: Load, same: &[usize]| sum.with(loads[same[0]], (0, same.len()));
        services.chunk_by(usize::eq).fold(Load::default(), add)
    }
}

/// A move that makes overload less likely. Nodes are indexes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RebalanceMove {
    /// The source node.
    pub from: usize,
    /// The replica's index on the source node.
    pub replica: usize,
    /// The destination node.
    pub to: usize,
    /// The load of `from` before the move.
    pub load: Load,
    /// The cores by which the peak of `from` falls, less the cost of the move.
    gain: f64,
}

/// Returns the moves that are worth a restart, the best first. They are alternatives: each is judged as if it were the only one.
///
/// `loads` has the load of one replica of each service. Both functions get a node and the position of a replica on it. `move_cost` returns
/// `None` if it must stay, and otherwise points, each of which outweighs ten millicores of excess. `destinations` returns the
/// other nodes that would take it, and is called at most 64 times.
pub fn rebalance_moves(
    loads: &[Load],
    nodes: &[LoadedNode],
    move_cost: impl Fn(usize, usize) -> Option<u32>,
    mut destinations: impl FnMut(usize, usize) -> Vec<usize>,
) -> Vec<RebalanceMove> {
    let totals: Vec<Load> = nodes.iter().map(|node| node.load(loads)).collect();
    let mut candidates = Vec::new();
    for (from, node) in nodes.iter().enumerate() {
        let load = totals[from];
        let excess = load.peak() - node.cores();
        if excess <= 0.0 {
            continue;
        }
        for (replica, service) in node.services.iter().enumerate() {
            let Some(points) = move_cost(from, replica) else { continue };
            let count = node.count(*service);
            let relief = load.peak() - load.with(loads[*service], (count, count - 1)).peak();
            let cost = CORES_PER_POINT * f64::from(points);
            if relief >= excess.min(MIN_RELIEF * node.cores()) && relief.min(excess) > cost {
                candidates.push((excess, RebalanceMove { from, replica, to: from, load, gain: relief - cost }));
            }
        }
    }
    // The worst node first, and on it the replica that helps most, which makes another move least likely.
    candidates.sort_by(|one, other| other.0.total_cmp(&one.0).then(other.1.gain.total_cmp(&one.1.gain)));
    let with_best_node = |(_, candidate): (f64, RebalanceMove)| {
        let service = nodes[candidate.from].services[candidate.replica];
        let spare_cores = |to: usize| {
            let count = nodes[to].count(service);
            let unmeasured = nodes[to].unmeasured.millis() as f64 / 1e3;
            nodes[to].cores() - unmeasured - totals[to].with(loads[service], (count, count + 1)).peak()
        };
        let options = destinations(candidate.from, candidate.replica).into_iter().map(|to| (to, spare_cores(to)));
        let (to, spare) = options.max_by(|one, other| one.1.total_cmp(&other.1))?;
        (spare >= 0.0).then_some(RebalanceMove { to, ..candidate })
    };
    candidates.into_iter().take(MAX_CANDIDATES).filter_map(with_best_node).collect()
}

/// Returns the daily move budget: one per five movable replicas, but one even for fewer than five.
pub fn max_daily_moves(replicas: usize) -> usize {
    (replicas / REPLICAS_PER_MOVE).max(replicas.min(1))
}

/// Returns the part of the `free` CPU of a node that its replicas may grow into. `total` is all of its CPU.
///
/// A tenth stays free for replicas that arrive. Otherwise growth fills all nodes, and no replica can leave an overloaded one.
pub const fn growth_capacity(total: Cpu, free: Cpu) -> Cpu {
    Cpu::from_millis(free.millis().saturating_sub(total.millis().saturating_mul(CPU_HEADROOM_PERCENT) / 100))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the best move among nodes with four cores, as the service and the node that it goes to.
    fn best(loads: &[Load], nodes: &[&[usize]]) -> Option<(usize, usize)> {
        let node = |services: &&[usize]| LoadedNode::new(Cpu::from_millis(4_000), services.to_vec());
        let nodes: Vec<LoadedNode> = nodes.iter().map(node).collect();
        let others = |from, _| (0..nodes.len()).filter(|to| *to != from).collect();
        let rebalance = *rebalance_moves(loads, &nodes, |_, _| Some(0), others).first()?;
        Some((nodes[rebalance.from].services[rebalance.replica], rebalance.to))
    }

    #[test]
    fn the_same_mean_is_relieved_only_if_it_has_peaks() {
        assert_eq!(best(&[Load::new(0.7, 0.0); 4], &[&[0, 1, 2, 3], &[]]), None);
        assert_eq!(best(&[Load::new(0.7, 0.7); 4], &[&[0, 1, 2, 3], &[]]), Some((0, 1)));
    }

    #[test]
    fn a_replica_goes_where_its_peaks_meet_no_others() {
        assert_eq!(best(&[Load::new(0.7, 0.7); 2], &[&[0, 0, 0], &[1], &[0]]), Some((0, 1)));
    }

    #[test]
    fn overload_is_not_passed_on_and_idle_replicas_stay() {
        let loads = [Load::new(3.9, 0.2), Load::new(2.5, 0.0), Load::new(900.0, 0.0), Load::new(0.01, 0.01)];
        assert_eq!(best(&loads, &[&[0], &[]]), None);
        assert_eq!(best(&loads, &[&[1, 1], &[1]]), None);
        assert_eq!(best(&loads, &[&[2, 3], &[]]), None);
    }

    proptest! {
        #[test]
        fn moves_come_to_an_end(
            loads in prop::collection::vec((0.0..2.0_f32, 0.0..3.0_f32), 4),
            mut nodes in prop::collection::vec(prop::collection::vec(0..4_usize, 0..6), 1..5),
        ) {
            let loads: Vec<Load> = loads.into_iter().map(|(mean, headroom)| Load::new(mean, headroom)).collect();
            for moves in 0.. {
                let loaded = |services: &Vec<usize>| LoadedNode::new(Cpu::from_millis(4_000), services.clone());
                let loaded: Vec<LoadedNode> = nodes.iter().map(loaded).collect();
                let others = |from, _| (0..loaded.len()).filter(|to| *to != from).collect();
                let Some(rebalance) = rebalance_moves(&loads, &loaded, |_, _| Some(0), others).first().copied() else { break };
                let service = nodes[rebalance.from].remove(rebalance.replica);
                nodes[rebalance.to].push(service);
                prop_assert!(moves < 100);
            }
        }
    }
}
