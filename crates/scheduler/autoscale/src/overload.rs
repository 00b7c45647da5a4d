//! Estimates the probability of CPU overload on a node, and finds moves that reduce it.
//!
//! Sizes are based on the last day, and replicas grow only into free capacity, so a node can be overloaded while within its reservations.
//! Its usage is modelled as a random variable with the recent mean, variance and skew of its replicas. Replicas of one service are
//! correlated; different services are independent.

use icefield_spec::Cpu;

/// The decay rates of the moving averages, per day: a measurement has 1/e of its weight after half an hour, two hours or eight.
const MEAN_RATES: [f64; 3] = [48.0, 12.0, 3.0];
/// The daily decay rate of the moving averages' prediction errors. CPU peaks are rare, so the estimate needs most of a day.
const ERROR_RATE: f64 = 2.0;
/// The exponent for weighting moving averages by accuracy: 7 % more error variance halves an average's weight.
const WEIGHT_EXPONENT: i32 = 10;
/// The probability that any replica, however idle so far, spikes by one core.
const SPIKE_PROBABILITY: f64 = 0.001;
/// The node size, in cores, below which the assumed CPU spikes are scaled down. Otherwise idle replicas would be moved off small nodes.
const SMALL_NODE: f64 = 3.0;
/// The minimum standard deviation assumed for a replica, as a fraction of its mean.
const MIN_DEVIATION: f64 = 0.1;
/// The highest plausible CPU usage of a replica, in cores.
const MAX_CORES: f32 = 1_000.0;
/// The slope of the logistic distribution that stands in for the normal one. Its longer tail allows for errors of the estimates.
const LOGISTIC_SLOPE: f64 = 1.9;
/// The minimum gain of a move, as a fraction of one node's time: 90 seconds of overload per day.
const MIN_GAIN: f64 = 0.001;
/// The maximum number of replicas considered for a move.
const MAX_CANDIDATES: usize = 64;
/// One move per day is allowed for this many replicas.
const REPLICAS_PER_MOVE: usize = 5;
/// The percentage of a node's CPU that its replicas do not grow into.
const CPU_HEADROOM_PERCENT: u64 = 10;

/// The predicted CPU usage distribution of a replica or node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Load {
    /// The mean CPU usage, in cores.
    mean: f64,
    variance: f64,
    /// The third central moment. It is large if the variance comes from few high peaks.
    third_moment: f64,
    /// The number of replicas in a node's load; 0 in the estimate for one replica.
    replicas: f64,
}

impl Load {
    /// Estimates the load from evenly spaced CPU samples of the last day, oldest first. NaN and negative values count as missing.
    ///
    /// Drifting usage needs a short averaging window and spiky usage a long one, so several are weighted by their prediction error.
    pub fn from_cpu_samples(day: &[f32]) -> Self {
        let estimates = MEAN_RATES.map(|rate| Self::smoothed(day, rate));
        let least = estimates.iter().map(|estimate| estimate.variance).fold(f64::INFINITY, f64::min);
        let weights = estimates.map(|estimate| ((least + 1e-12) / (estimate.variance + 1e-12)).powi(WEIGHT_EXPONENT));
        let combined = |of: fn(&Self) -> f64| {
            estimates.iter().zip(weights).map(|(estimate, weight)| of(estimate) * weight).sum::<f64>()
                / weights.iter().sum::<f64>()
        };
        let mean = combined(|estimate| estimate.mean);
        Self {
            mean,
            variance: combined(|estimate| estimate.variance) + (MIN_DEVIATION * mean).powi(2),
            third_moment: combined(|estimate| estimate.third_moment).max(0.0),
            replicas: 0.0,
        }
    }

    /// Returns the moving average with this decay `rate`, and the moments of the errors with which it has predicted each next value.
    fn smoothed(day: &[f32], rate: f64) -> Self {
        let [mean_decay, error_decay] = [rate, ERROR_RATE].map(|rate| (-rate / day.len() as f64).exp());
        let mut load = Self::default();
        let mut mean_weight = 0.0;
        let mut error_weight = 0.0;
        for cores in day {
            mean_weight *= mean_decay;
            error_weight *= error_decay;
            if *cores >= 0.0 {
                let error = f64::from(cores.min(MAX_CORES)) - load.mean;
                // The first sample has no prediction.
                if mean_weight > 0.0 {
                    error_weight += 1.0;
                    load.variance += (error.powi(2) - load.variance) / error_weight;
                    load.third_moment += (error.powi(3) - load.third_moment) / error_weight;
                }
                mean_weight += 1.0;
                load.mean += error / mean_weight;
            }
        }
        load
    }

    /// Returns the mean and the standard deviation.
    pub fn as_cpu(self) -> [Cpu; 2] {
        [self.mean, self.variance.sqrt()].map(|cores| Cpu::from_millis((cores * 1e3).round() as u64))
    }

    /// Returns the load of a node after the number of replicas with the load `each` has changed there.
    fn with(self, each: Self, (before, after): (usize, usize)) -> Self {
        let before = before as f64;
        let after = after as f64;
        let more = |power: i32| after.powi(power) - before.powi(power);
        Self {
            mean: self.mean + more(1) * each.mean,
            variance: (self.variance + more(2) * each.variance).max(0.0),
            third_moment: (self.third_moment + more(3) * each.third_moment).max(0.0),
            replicas: self.replicas + more(1),
        }
    }

    /// Returns the cost of this load on a node with `cores`. For small values it is the overload probability. Unlike a probability it is
    /// unbounded, so adding load to an overloaded node is never free.
    fn cost(self, cores: f64) -> f64 {
        // Spikes are independent even within a service.
        let spikes = |power: i32| self.replicas * SPIKE_PROBABILITY * (cores / SMALL_NODE).clamp(0.0, 1.0).powi(power);
        let deviation = (self.variance + spikes(2)).sqrt().max(1e-6);
        let skew = ((self.third_moment + spikes(3)) / deviation.powi(3)).clamp(0.01, 2.0);
        let score = (cores - self.mean) / deviation;
        // The normal score of a gamma distribution with this skew (Wilson and Hilferty, 1931). Below the mean, it stays linear.
        let normal = if score > 0.0 { 6.0 / skew * ((1.0 + skew * score / 2.0).cbrt() - 1.0) } else { score };
        let excess = -LOGISTIC_SLOPE * (normal + skew / 6.0);
        excess.max(0.0) + (-excess.abs()).exp().ln_1p()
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

    fn cores(&self) -> f64 {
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
    gain: f64,
}

/// Returns the moves that are worth a restart, the best first. They are alternatives: each is judged as if it were the only one.
///
/// `loads` has the load of one replica of each service. Both functions get a node and the position of a replica on it. `move_cost` returns
/// `None` if it must stay, and otherwise points, each of which takes a minute and a half a day off the gain. `destinations` returns the
/// other nodes that would take it, and is called at most 64 times.
pub fn rebalance_moves(
    loads: &[Load],
    nodes: &[LoadedNode],
    move_cost: impl Fn(usize, usize) -> Option<u32>,
    mut destinations: impl FnMut(usize, usize) -> Vec<usize>,
) -> Vec<RebalanceMove> {
    let totals: Vec<Load> = nodes.iter().map(|node| node.load(loads)).collect();
    let costs: Vec<f64> = totals.iter().zip(nodes).map(|(total, node)| total.cost(node.cores())).collect();
    let mut candidates = Vec::new();
    for (from, node) in nodes.iter().enumerate().filter(|(from, _)| costs[*from] > MIN_GAIN) {
        for (replica, service) in node.services.iter().enumerate() {
            let Some(points) = move_cost(from, replica) else { continue };
            let count = node.count(*service);
            let gain = costs[from] - totals[from].with(loads[*service], (count, count - 1)).cost(node.cores());
            let gain = gain - MIN_GAIN * f64::from(points);
            candidates.push(RebalanceMove { from, replica, to: from, load: totals[from], gain });
        }
    }
    let best_first = |rebalance_moves: &mut Vec<RebalanceMove>| {
        rebalance_moves.retain(|rebalance| rebalance.gain > MIN_GAIN);
        rebalance_moves.sort_by(|one, other| other.gain.total_cmp(&one.gain));
    };
    best_first(&mut candidates);
    let with_best_node = |candidate: RebalanceMove| {
        let service = nodes[candidate.from].services[candidate.replica];
        let onto = |to: usize| {
            let count = nodes[to].count(service);
            let cores = nodes[to].cores() - nodes[to].unmeasured.millis() as f64 / 1e3;
            let after = totals[to].with(loads[service], (count, count + 1));
            let gain = candidate.gain - (after.cost(cores) - costs[to]).max(0.0);
            (after.mean < cores).then_some(RebalanceMove { to, gain, ..candidate })
        };
        let possible = destinations(candidate.from, candidate.replica).into_iter().filter_map(onto);
        possible.min_by(|one, other| other.gain.total_cmp(&one.gain))
    };
    let mut rebalance_moves = candidates.into_iter().take(MAX_CANDIDATES).filter_map(with_best_node).collect();
    best_first(&mut rebalance_moves);
    rebalance_moves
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

    /// Returns the load of a replica that alternates between two numbers of cores.
    fn between(low: f32, high: f32) -> Load {
        Load::from_cpu_samples(&[low, high].repeat(144))
    }

    /// Returns the best move among nodes with four cores, as the service and the node that it goes to.
    fn best(loads: &[Load], nodes: &[&[usize]]) -> Option<(usize, usize)> {
        let node = |services: &&[usize]| LoadedNode::new(Cpu::from_millis(4_000), services.to_vec());
        let nodes: Vec<LoadedNode> = nodes.iter().map(node).collect();
        let others = |from, _| (0..nodes.len()).filter(|to| *to != from).collect();
        let rebalance = *rebalance_moves(loads, &nodes, |_, _| Some(0), others).first()?;
        Some((nodes[rebalance.from].services[rebalance.replica], rebalance.to))
    }

    #[test]
    fn the_last_hours_count_most_and_gaps_not_at_all() {
        let day = [vec![1.0; 216], vec![f32::NAN; 12], vec![-7.0; 12], vec![3.0; 48]].concat();
        assert_eq!(Load::from_cpu_samples(&day).as_cpu().map(Cpu::millis), [3_000, 342]);
        assert_eq!([Load::from_cpu_samples(&[]), Load::from_cpu_samples(&[f32::NAN])], [Load::default(); 2]);
    }

    #[test]
    fn a_drift_is_followed_and_a_peak_is_not() {
        let drifting: Vec<f32> = (0..288).map(|at| at as f32 / 287.0).collect();
        let peaked: Vec<f32> = (1..=288).map(|at| if at % 4 == 0 { 2.0 } else { 0.0 }).collect();
        let [drifting, peaked] = [drifting, peaked].map(|day| Load::from_cpu_samples(&day));
        assert!(drifting.mean > 0.97 && (0.5..0.56).contains(&peaked.mean), "{drifting:?} {peaked:?}");
    }

    #[test]
    fn rare_high_peaks_cost_more_than_even_swings_of_the_same_variance() {
        let even = between(0.1, 0.9);
        let peaked = Load::from_cpu_samples(&[0.3, 0.3, 1.3, 0.3, 0.3].repeat(58));
        assert!((peaked.mean - even.mean).abs() < 0.02 && (peaked.variance / even.variance - 1.0).abs() < 0.1);
        assert!(peaked.cost(2.5) > 10.0 * even.cost(2.5));
    }

    #[test]
    fn idle_replicas_count_on_busy_nodes_but_stay_on_small_ones() {
        let loads = [between(0.0, 0.0), between(3.0, 3.0)];
        let cost = |cpu, services| LoadedNode::new(Cpu::from_millis(cpu), services).load(&loads).cost(cpu as f64 / 1e3);
        assert!(cost(4_000, [vec![0; 30], vec![1]].concat()) > 2.0 * cost(4_000, vec![1]));
        assert!(cost(150, vec![0; 8]) < MIN_GAIN / 100.0);
    }

    #[test]
    fn the_same_mean_is_relieved_only_if_it_has_peaks() {
        let steady = [between(0.7, 0.7); 4];
        let peaked = [between(0.2, 1.2); 4];
        assert_eq!(best(&steady, &[&[0, 1, 2, 3], &[]]), None);
        assert_eq!(best(&peaked, &[&[0, 1, 2, 3], &[]]), Some((0, 1)));
    }

    #[test]
    fn a_replica_goes_where_its_peaks_meet_no_others() {
        let loads = [between(0.2, 1.2), between(0.2, 1.2)];
        assert_eq!(best(&loads, &[&[0, 0, 0], &[0], &[1]]), Some((0, 2)));
    }

    #[test]
    fn overload_is_neither_passed_on_nor_piled_up() {
        let loads = [between(3.9, 3.9), between(2.5, 2.5), between(900.0, f32::INFINITY)];
        assert_eq!(best(&loads, &[&[0], &[]]), None);
        assert_eq!(best(&loads, &[&[1, 1], &[1, 1]]), None);
        assert_eq!(best(&loads, &[&[2], &[2], &[]]), None);
    }

    proptest! {
        #[test]
        fn moves_come_to_an_end_whatever_was_measured(
            days in prop::collection::vec(prop::collection::vec(prop_oneof![9 => 0.0..2.0_f32, 1 => any::<f32>()], 0..4), 4),
            mut nodes in prop::collection::vec(prop::collection::vec(0..4_usize, 0..6), 1..5),
        ) {
            let loads: Vec<Load> = days.iter().map(|day| Load::from_cpu_samples(day)).collect();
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
