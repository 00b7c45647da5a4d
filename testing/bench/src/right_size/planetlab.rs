//! Vertical autoscaling on the PlanetLab traces: trained on one day, and evaluated on a later one.

use std::collections::BTreeMap;
use std::fs;
use std::io::read_to_string;
use std::path::Path;

use flate2::read::GzDecoder;
use icefield_autoscale::overload::{Load, LoadedNode, growth_capacity, max_daily_moves, rebalance_moves};
use icefield_autoscale::size::{self, FleetDay};
use icefield_autoscale::vertical_proposal;
use icefield_spec::{Bytes, Cpu, Size};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;

use crate::Failure;

/// A node's CPU in millicores: enough for three machines at full load.
const NODE: u64 = 3_000;
/// The values of a day, and those between two decisions of the leader.
const DAY: usize = 288;
const PASS: usize = 6;
/// The number of random subsets of the machines, and the share of them in each. They show how much of a result is chance.
const SUBSETS: (u64, f64) = (50, 0.9);
/// The names of the two rules that the goal compares.
const OURS: &str = "icefield";
const PEER: &str = "vpa, first fit";

/// The cores of each machine during one day, by its name.
type MachinesDay = BTreeMap<String, Vec<f32>>;

/// The totals of each rule, by its name.
type RuleTotals = BTreeMap<&'static str, Totals>;

/// The results over a set of pairs of days.
#[derive(Debug, Serialize)]
pub(super) struct PairResults {
    pairs: &'static str,
    runs: usize,
    /// The runs in which Icefield needed a tenth fewer nodes than the peer, and was overloaded no more of the time.
    goal_met: usize,
    /// The totals of all runs.
    rules: RuleTotals,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Totals {
    nodes: usize,
    /// The share of node time in which demand exceeded capacity.
    overloaded_percent: f64,
    /// The most moves of a day, as a share of the machines.
    moved_percent: f64,
}

/// The machines that two days share.
struct Pair {
    days: (usize, usize),
    learned: Vec<Vec<f32>>,
    judged: Vec<Vec<f32>>,
}

/// Returns the results; none if the directory has fewer than two days.
pub(super) fn measure(directory: &Path) -> Result<Vec<PairResults>, Failure> {
    let days = read(directory)?;
    let pair = |(first, second): (usize, usize)| {
        let both =
            days[first].iter().filter_map(|(name, cores)| Some((cores.clone(), days[second].get(name)?.clone())));
        let (learned, judged) = both.unzip();
        Pair { days: (first, second), learned, judged }
    };
    let pairs: Vec<Pair> =
        (0..days.len()).flat_map(|second| (0..second).map(move |first| (first, second))).map(pair).collect();
    let pairs: Vec<Pair> = pairs.into_iter().filter(|pair| !pair.learned.is_empty()).collect();
    if pairs.is_empty() {
        return Ok(Vec::new());
    }
    let margins: Vec<f32> = (0..days.len()).map(|judged| margin(&pairs, judged)).collect();
    let run = |pair: &Pair| pair.run(margins[pair.days.1]);
    let consecutive = || pairs.iter().filter(|pair| pair.days.0 + 1 == pair.days.1);
    let of_subset = |seed| {
        let mut random = SmallRng::seed_from_u64(seed);
        sum(consecutive().map(|pair| run(&pair.subset(&mut random))))
    };
    Ok(vec![
        PairResults::new("all", vec![sum(pairs.iter().map(run))]),
        PairResults::new("consecutive", vec![sum(consecutive().map(run))]),
        PairResults::new("consecutive, with random subsets of the machines", (0..SUBSETS.0).map(of_subset).collect()),
    ])
}

impl PairResults {
    fn new(pairs: &'static str, runs: Vec<RuleTotals>) -> Self {
        let meets_goal = |run: &&RuleTotals| {
            run.get(OURS).zip(run.get(PEER)).is_some_and(|(ours, peer)| {
                10 * ours.nodes <= 9 * peer.nodes && ours.overloaded_percent <= peer.overloaded_percent
            })
        };
        Self { pairs, runs: runs.len(), goal_met: runs.iter().filter(meets_goal).count(), rules: sum(runs) }
    }
}

fn sum(outcomes: impl IntoIterator<Item = RuleTotals>) -> RuleTotals {
    let mut sums = RuleTotals::new();
    for (rule, own) in outcomes.into_iter().flatten().filter(|(_, own)| own.nodes > 0) {
        let sum = sums.entry(rule).or_default();
        let overloaded = sum.overloaded_percent * sum.nodes as f64 + own.overloaded_percent * own.nodes as f64;
        sum.nodes += own.nodes;
        sum.overloaded_percent = overloaded / sum.nodes as f64;
        sum.moved_percent = sum.moved_percent.max(own.moved_percent);
    }
    sums
}

fn read(directory: &Path) -> Result<Vec<MachinesDay>, Failure> {
    let mut paths: Vec<_> = fs::read_dir(directory)?.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with("planetlab-"))
    });
    paths.sort();
    let machine = |line: &str| {
        let (name, values) = line.split_once(',')?;
        let cores: Vec<f32> =
            values.split(',').filter_map(|value| Some(value.trim().parse::<f32>().ok()? / 100.0)).collect();
        (cores.len() == DAY).then(|| (name.to_owned(), cores))
    };
    paths
        .iter()
        .map(|path| Ok(read_to_string(GzDecoder::new(fs::File::open(path)?))?.lines().filter_map(machine).collect()))
        .collect()
}

/// Learns the margin from the pairs that do not have the day `judged`.
fn margin(pairs: &[Pair], judged: usize) -> f32 {
    let others = pairs.iter().filter(|pair| pair.days.0 != judged && pair.days.1 != judged);
    let utilization = others.flat_map(|pair| {
        let nodes = spread(&pair.sizes(1.0));
        FleetDay(&pair.judged).utilization(&nodes, &pair.first_shares())
    });
    size::cpu_margin(utilization.collect())
}

impl Pair {
    fn subset(&self, random: &mut SmallRng) -> Self {
        let kept = self.learned.iter().zip(&self.judged).filter(|_| random.gen_bool(SUBSETS.1));
        let (learned, judged) = kept.map(|(learned, judged)| (learned.clone(), judged.clone())).unzip();
        Self { days: self.days, learned, judged }
    }

    fn vertical(&self) -> Vec<u64> {
        self.learned.iter().map(|day| (vertical_proposal(day).unwrap_or(0.0) * 1e3).max(25.0).ceil() as u64).collect()
    }

    /// Returns the shares that the first day gives, if its machines had the sizes of VPA.
    fn first_shares(&self) -> Vec<Option<f32>> {
        FleetDay(&self.learned).shares(&spread(&self.vertical()))
    }

    fn sizes(&self, margin: f32) -> Vec<u64> {
        self.first_shares().iter().map(|share| size::proposed_cpu(share.unwrap_or(0.0), margin, 0.0).millis()).collect()
    }

    fn run(&self, margin: f32) -> RuleTotals {
        let fixed =
            |nodes: Vec<Vec<usize>>| self.totals(&nodes, (0..DAY).map(|time| self.overloaded(&nodes, time)).sum(), 0);
        RuleTotals::from([
            ("as asked", fixed(first_fit(&vec![1_000; self.learned.len()]))),
            (PEER, fixed(first_fit(&self.vertical()))),
            ("vpa, spread", fixed(spread(&self.vertical()))),
            ("icefield, no changes", fixed(spread(&self.sizes(margin)))),
            (OURS, self.adapt(margin)),
        ])
    }

    fn overloaded(&self, nodes: &[Vec<usize>], time: usize) -> usize {
        let used = |node: &Vec<usize>| node.iter().map(|machine| self.judged[*machine][time]).sum::<f32>();
        nodes.iter().filter(|node| (used(node) * 1e3).round() as u64 > NODE).count()
    }

    fn totals(&self, nodes: &[Vec<usize>], overloaded: usize, moves: usize) -> Totals {
        let overloaded_percent = 100.0 * overloaded as f64 / (nodes.len() * DAY) as f64;
        Totals {
            nodes: nodes.len(),
            overloaded_percent,
            moved_percent: 100.0 * moves as f64 / self.learned.len() as f64,
        }
    }

    /// Runs the judged day as the leader would: it learns from the last 24 hours, sizes grow into free capacity, and machines leave nodes
    /// that
    /// are likely to be overloaded.
    fn adapt(&self, margin: f32) -> Totals {
        let sizes = self.sizes(margin);
        let mut fleet = SizedFleet { nodes: spread(&sizes), wanted: sizes.clone(), granted: sizes };
        let mut overloaded = 0;
        let mut moves = 0;
        for time in 0..DAY {
            overloaded += self.overloaded(&fleet.nodes, time);
            if (time + 1) % PASS != 0 {
                continue;
            }
            let until_now = |(old, new): (&Vec<f32>, &Vec<f32>)| [&old[time + 1..], &new[..=time]].concat();
            let seen: Vec<Vec<f32>> = self.learned.iter().zip(&self.judged).map(until_now).collect();
            fleet.resize(FleetDay(&seen), margin);
            let loads: Vec<Load> = seen.iter().map(|day| Load::from_cpu_samples(day)).collect();
            while moves < max_daily_moves(loads.len()) && fleet.relieve(&loads) {
                moves += 1;
            }
        }
        self.totals(&fleet.nodes, overloaded, moves)
    }
}

/// The machines of each node, and the sizes of all machines.
struct SizedFleet {
    nodes: Vec<Vec<usize>>,
    wanted: Vec<u64>,
    granted: Vec<u64>,
}

impl SizedFleet {
    fn room(&self, node: usize) -> u64 {
        NODE.saturating_sub(self.nodes[node].iter().map(|machine| self.granted[*machine]).sum())
    }

    fn resize(&mut self, day: FleetDay<'_>, margin: f32) {
        let shares = day.shares(&self.nodes);
        let recent = day.recent();
        for (machine, wanted) in self.wanted.iter_mut().enumerate() {
            let with = |cpu| Size { cpu, memory: Bytes::new(1) };
            let proposed = size::proposed_cpu(shares[machine].unwrap_or(0.0), margin, recent[machine]);
            *wanted = size::next_size(with(Cpu::from_millis(*wanted)), with(proposed), true).cpu.millis();
            self.granted[machine] = self.granted[machine].min(*wanted);
        }
        self.grow();
    }

    fn grow(&mut self) {
        for (node, machines) in self.nodes.iter().enumerate() {
            for machine in machines {
                let room = growth_capacity(Cpu::from_millis(NODE), Cpu::from_millis(self.room(node)));
                if self.wanted[*machine] - self.granted[*machine] <= room.millis() {
                    self.granted[*machine] = self.wanted[*machine];
                }
            }
        }
    }

    /// Generates the best move to a node with capacity. Returns false if none is worth it.
    fn relieve(&mut self, loads: &[Load]) -> bool {
        let loaded = |machines: &Vec<usize>| LoadedNode::new(Cpu::from_millis(NODE), machines.clone());
        let nodes: Vec<LoadedNode> = self.nodes.iter().map(loaded).collect();
        let rooms: Vec<u64> = (0..nodes.len()).map(|node| self.room(node)).collect();
        let with_room = |from: usize, at: usize| {
            (0..nodes.len()).filter(|to| *to != from && rooms[*to] >= self.granted[self.nodes[from][at]]).collect()
        };
        let Some(best) = rebalance_moves(loads, &nodes, |_, _| Some(0), with_room).first().copied() else {
            return false;
        };
        let machine = self.nodes[best.from].remove(best.replica);
        self.nodes[best.to].push(machine);
        self.grow();
        true
    }
}

/// Puts each machine, the largest first, on the node that `choose` picks of the free capacity of all, or on a new one if it does not fit
/// there.
fn pack(sizes: &[u64], nodes: usize, choose: impl Fn(&[u64], u64) -> Option<usize>) -> Vec<Vec<usize>> {
    let mut room = vec![NODE; nodes];
    let mut machines = vec![Vec::new(); nodes];
    let mut order = (0..sizes.len()).collect::<Vec<_>>();
    order.sort_by_key(|machine| std::cmp::Reverse(sizes[*machine]));
    for machine in order {
        let node = choose(&room, sizes[machine]).filter(|node| room[*node] >= sizes[machine]).unwrap_or(room.len());
        room.resize(room.len().max(node + 1), NODE);
        machines.resize(room.len(), Vec::new());
        room[node] = room[node].saturating_sub(sizes[machine]);
        machines[node].push(machine);
    }
    machines
}

fn first_fit(sizes: &[u64]) -> Vec<Vec<usize>> {
    pack(sizes, 0, |room, size| room.iter().position(|room| *room >= size))
}

/// Spreads the machines evenly over as many nodes as the first fit needs.
fn spread(sizes: &[u64]) -> Vec<Vec<usize>> {
    pack(sizes, first_fit(sizes).len(), |room, _| (0..room.len()).max_by_key(|node| room[*node]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goal_needs_both_metrics_and_overload_is_weighted_by_nodes() {
        let totals = |nodes, overloaded_percent| Totals { nodes, overloaded_percent, moved_percent: 0.0 };
        let run = |(nodes, overloaded)| RuleTotals::from([(OURS, totals(nodes, overloaded)), (PEER, totals(100, 1.0))]);
        let results = PairResults::new("all", [(90, 1.0), (91, 0.0), (19, 2.0), (0, f64::NAN)].map(run).into());
        assert_eq!((results.runs, results.goal_met, results.rules[OURS].nodes), (4, 1, 200));
        assert!((results.rules[OURS].overloaded_percent - 0.64).abs() < 1e-9);
    }
}
