//! Vertical autoscaling on the PlanetLab traces. The days run in order, and every decision sees only what came before it.
//!
//! Each day starts with the machines that it shares with the day before, packed by the sizes learned from that. Then a rule resizes and
//! moves them every half hour. Nodes are added when the sizes need them, as by a node autoscaler, but never removed during a day.

use std::collections::BTreeMap;
use std::fs;
use std::io::read_to_string;
use std::path::Path;

use flate2::read::GzDecoder;
use icefield_autoscale::overload::{Load, LoadedNode, growth_capacity, max_daily_moves, rebalance_moves};
use icefield_autoscale::{Calibration, CpuEstimate, FleetDay, size, vertical_proposal};
use icefield_spec::{Bytes, Cpu, Policy, Size};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng};
use serde::Serialize;

use crate::Failure;

/// A node's CPU in millicores: enough for three machines at full load.
const NODE: u64 = 3_000;
/// The samples of a day, and those between two decisions.
const DAY: usize = 288;
const PASS: usize = 6;
/// The values of `max_overload` on Icefield's curve, in percent.
const TARGETS: [f64; 6] = [3.0, 1.0, 0.3, 0.1, 0.03, 0.01];
/// The factors on VPA's recommendation on its curves. 1 is its default.
const VPA_FACTORS: [f64; 6] = [0.8, 0.9, 1.0, 1.1, 1.25, 1.5];
/// The number of random subsets of the machines, and the share of them in each. They show how much of a result is chance.
const SUBSETS: (u64, f64) = (50, 0.9);

/// The cores of each machine during one day, by its name.
type MachinesDay = BTreeMap<String, Vec<f32>>;

#[derive(Debug, Serialize)]
pub(super) struct Results {
    /// The points of each rule.
    pub(super) curves: BTreeMap<&'static str, Vec<Point>>,
    subsets: usize,
    /// The subsets on which the default target was kept.
    target_kept: usize,
    /// The highest overload of a subset with the default target.
    worst_overloaded_percent: f64,
}

/// The result of one setting over all judged days.
#[derive(Debug, Serialize)]
pub(super) struct Point {
    /// Icefield's target in percent, or the factor on VPA's recommendation.
    pub(super) setting: f64,
    /// The mean number of nodes.
    pub(super) nodes: f64,
    /// The share of node time in which demand exceeded capacity.
    pub(super) overloaded_percent: f64,
    overloaded_percent_by_day: Vec<f64>,
    /// The most moves of a day, as a share of the machines.
    moved_percent: f64,
}

impl Point {
    fn new(setting: f64, days: &[SizedFleet]) -> Self {
        let node_samples: usize = days.iter().map(|day| day.node_samples).sum();
        let percent = |part: usize, whole: usize| 100.0 * part as f64 / whole as f64;
        Self {
            setting,
            nodes: node_samples as f64 / (days.len() * DAY) as f64,
            overloaded_percent: percent(days.iter().map(|day| day.overloaded).sum(), node_samples),
            overloaded_percent_by_day: days.iter().map(|day| percent(day.overloaded, day.node_samples)).collect(),
            moved_percent: days.iter().map(|day| percent(day.moves, day.granted.len())).fold(0.0, f64::max),
        }
    }
}

/// Returns the results; `None` unless two consecutive days in the directory share machines.
pub(super) fn measure(directory: &Path) -> Result<Option<Results>, Failure> {
    let days = read(directory)?;
    let pair = |days: &[MachinesDay]| {
        Pair(days[0].iter().filter_map(|(name, cores)| Some([&cores[..], days[1].get(name)?].concat())).collect())
    };
    let pairs: Vec<Pair> = days.windows(2).map(pair).filter(|pair| !pair.0.is_empty()).collect();
    if pairs.is_empty() {
        return Ok(None);
    }
    let proposals: Vec<_> = pairs.iter().map(Pair::vpa_proposals).collect();
    let vpa = |packing| {
        let point = |factor| {
            let run = |(pair, proposals): (&Pair, &Vec<_>)| pair.run_vpa(proposals, factor, packing);
            Point::new(factor, &Vec::from_iter(pairs.iter().zip(&proposals).map(run)))
        };
        Vec::from(VPA_FACTORS.map(point))
    };
    let curves = BTreeMap::from([
        ("Icefield", TARGETS.map(|target| run_icefield(&pairs, target)).into()),
        ("VPA, first fit", vpa(Packing::FirstFit)),
        ("VPA, spread", vpa(Packing::Spread)),
    ]);
    let default = 100.0 * Policy::default().overload_target();
    let of_subset = |seed| {
        let mut random = SmallRng::seed_from_u64(seed);
        let subset = |pair: &Pair| Pair(pair.0.iter().filter(|_| random.random_bool(SUBSETS.1)).cloned().collect());
        run_icefield(&Vec::from_iter(pairs.iter().map(subset)), default).overloaded_percent
    };
    let subsets: Vec<f64> = (0..SUBSETS.0).map(of_subset).collect();
    Ok(Some(Results {
        curves,
        subsets: subsets.len(),
        target_kept: subsets.iter().filter(|overloaded| **overloaded <= default).count(),
        worst_overloaded_percent: subsets.iter().copied().fold(0.0, f64::max),
    }))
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

fn run_icefield(pairs: &[Pair], target_percent: f64) -> Point {
    let mut calibration = Calibration::default();
    let run = |pair: &Pair| pair.run_icefield(target_percent / 100.0, &mut calibration);
    Point::new(target_percent, &Vec::from_iter(pairs.iter().map(run)))
}

/// The cores of each machine on two days: one to learn from, and the one that is judged.
struct Pair(Vec<Vec<f32>>);

impl Pair {
    /// Returns the 24 hours before the sample `time` of the judged day.
    fn day_before(&self, time: usize) -> Vec<Vec<f32>> {
        self.0.iter().map(|cores| cores[time..time + DAY].to_vec()).collect()
    }

    /// Returns VPA's recommendations in millicores, at the start of each pass.
    fn vpa_proposals(&self) -> Vec<Vec<f64>> {
        (0..DAY).step_by(PASS).map(|time| self.day_before(time).iter().map(|day| vpa_millis(day)).collect()).collect()
    }

    /// Runs VPA, whose updater replaces a machine when its recommendation has changed by a tenth. Its moves are not limited.
    fn run_vpa(&self, proposals: &[Vec<f64>], factor: f64, packing: Packing) -> SizedFleet {
        let sizes = |pass: usize| Vec::from_iter(proposals[pass].iter().map(|millis| (millis * factor).ceil() as u64));
        let mut fleet = SizedFleet::new(sizes(0), packing);
        for pass in 0..DAY / PASS {
            for (machine, size) in sizes(pass).into_iter().enumerate() {
                if size.abs_diff(fleet.granted[machine]) * 10 > fleet.granted[machine] {
                    fleet.replace(machine, size, packing);
                }
            }
            fleet.serve(self, pass * PASS);
        }
        fleet
    }

    /// Runs the judged day as the leader would.
    fn run_icefield(&self, target: f64, calibration: &mut Calibration) -> SizedFleet {
        let estimate = |day: FleetDay<'_>, calibration: Calibration| -> Vec<CpuEstimate> {
            day.estimate(calibration.miscoverage(target)).into_iter().flatten().collect()
        };
        // Shares depend on a placement, so the day before ran with VPA's sizes.
        let cores = self.day_before(0);
        let before = SizedFleet::new(cores.iter().map(|day| vpa_millis(day) as u64).collect(), Packing::Spread);
        let mut estimates = estimate(FleetDay { cores: &cores, nodes: &before.nodes }, *calibration);
        let mut wanted: Vec<u64> = estimates.iter().map(|estimate| estimate.size.millis()).collect();
        let mut fleet = SizedFleet::new(wanted.clone(), Packing::Spread);
        for time in (0..DAY).step_by(PASS) {
            fleet.serve(self, time);
            let day = FleetDay { cores: &self.day_before(time + PASS), nodes: &fleet.nodes };
            let sizes: Vec<_> = estimates.iter().map(|estimate| Some(estimate.size)).collect();
            calibration.observe(target, day.shortfall(PASS, &sizes), PASS as f64 / DAY as f64);
            estimates = estimate(day, *calibration);
            for (wanted, estimate) in wanted.iter_mut().zip(&estimates) {
                let with = |cpu| Size { cpu, memory: Bytes::new(1) };
                *wanted = size::next_size(with(Cpu::from_millis(*wanted)), with(estimate.size), true).cpu.millis();
            }
            fleet.add_nodes(Packing::FirstFit.pack(&wanted, 0).len());
            let loads: Vec<Load> = estimates.iter().map(|estimate| estimate.load).collect();
            fleet.resize(&wanted);
            while fleet.moves < max_daily_moves(loads.len()) && fleet.relieve(&loads) {
                fleet.resize(&wanted);
            }
        }
        fleet
    }
}

/// Returns VPA's recommendation, which is at least 25 millicores.
fn vpa_millis(day: &[f32]) -> f64 {
    (vertical_proposal(day).unwrap_or(0.0) * 1e3).max(25.0)
}

/// The nodes of one day, and its counters.
struct SizedFleet {
    nodes: Vec<LoadedNode>,
    /// The size of each machine, in millicores.
    granted: Vec<u64>,
    node_samples: usize,
    overloaded: usize,
    moves: usize,
}

impl SizedFleet {
    /// Packs machines on as many nodes as the first fit needs.
    fn new(sizes: Vec<u64>, packing: Packing) -> Self {
        let nodes = packing.pack(&sizes, Packing::FirstFit.pack(&sizes, 0).len());
        let nodes = nodes.into_iter().map(|machines| LoadedNode::new(Cpu::from_millis(NODE), machines)).collect();
        Self { nodes, granted: sizes, node_samples: 0, overloaded: 0, moves: 0 }
    }

    /// Adds empty nodes until there are `count`.
    fn add_nodes(&mut self, count: usize) {
        self.nodes.resize(self.nodes.len().max(count), LoadedNode::new(Cpu::from_millis(NODE), Vec::new()));
    }

    fn free(&self) -> Vec<u64> {
        let reserved = |node: &LoadedNode| node.services.iter().map(|machine| self.granted[*machine]).sum();
        self.nodes.iter().map(|node| NODE.saturating_sub(reserved(node))).collect()
    }

    /// Counts the overload in the pass that starts at the sample `time` of the judged day.
    fn serve(&mut self, pair: &Pair, time: usize) {
        #[expect(clippy::needless_range_loop, reason = "it indexes the series of every machine")]
        for at in DAY + time..DAY + time + PASS {
            let used = |node: &LoadedNode| node.services.iter().map(|machine| pair.0[*machine][at]).sum::<f32>();
            self.overloaded += self.nodes.iter().filter(|node| (used(node) * 1e3).round() as u64 > NODE).count();
            self.node_samples += self.nodes.len();
        }
    }

    /// Gives a machine another size: on its node if it fits, and otherwise on another or a new one.
    fn replace(&mut self, machine: usize, size: u64, packing: Packing) {
        let Some(from) = self.nodes.iter().position(|node| node.services.contains(&machine)) else { return };
        let free = self.free();
        if size > free[from] + self.granted[machine] {
            let to = packing.choose(&free, size);
            self.add_nodes(to + 1);
            self.nodes[from].services.retain(|other| *other != machine);
            self.nodes[to].services.push(machine);
            self.moves += 1;
        }
        self.granted[machine] = size;
    }

    /// Shrinks machines to their `wanted` sizes, and lets them grow into free capacity.
    fn resize(&mut self, wanted: &[u64]) {
        for (granted, wanted) in self.granted.iter_mut().zip(wanted) {
            *granted = (*granted).min(*wanted);
        }
        for (free, node) in self.free().into_iter().zip(&self.nodes) {
            let mut room = growth_capacity(Cpu::from_millis(NODE), Cpu::from_millis(free)).millis();
            for machine in &node.services {
                if let Some(left) = room.checked_sub(wanted[*machine] - self.granted[*machine]) {
                    room = left;
                    self.granted[*machine] = wanted[*machine];
                }
            }
        }
    }

    /// Makes the best move to a node with capacity. Returns false if none is worth it.
    fn relieve(&mut self, loads: &[Load]) -> bool {
        let free = self.free();
        let with_room = |from: usize, at: usize| {
            let size = self.granted[self.nodes[from].services[at]];
            (0..free.len()).filter(|to| *to != from && free[*to] >= size).collect()
        };
        let Some(best) = rebalance_moves(loads, &self.nodes, |_, _| Some(0), with_room).first().copied() else {
            return false;
        };
        let machine = self.nodes[best.from].services.remove(best.replica);
        self.nodes[best.to].services.push(machine);
        self.moves += 1;
        true
    }
}

#[derive(Debug, Clone, Copy)]
enum Packing {
    FirstFit,
    /// The emptiest node, as the schedulers of Kubernetes and Icefield choose by default.
    Spread,
}

impl Packing {
    /// Returns the node for a machine, given the `free` capacity of each; one past the last if it fits on none.
    fn choose(self, free: &[u64], size: u64) -> usize {
        let mut fitting = (0..free.len()).filter(|node| free[*node] >= size);
        let chosen = match self {
            Self::FirstFit => fitting.next(),
            Self::Spread => fitting.max_by_key(|node| free[*node]),
        };
        chosen.unwrap_or(free.len())
    }

    /// Places the machines, the largest first, on at least `nodes` nodes. Returns the machines of each node.
    fn pack(self, sizes: &[u64], nodes: usize) -> Vec<Vec<usize>> {
        let mut free = vec![NODE; nodes];
        let mut machines = vec![Vec::new(); nodes];
        let mut order = Vec::from_iter(0..sizes.len());
        order.sort_by_key(|machine| std::cmp::Reverse(sizes[*machine]));
        for machine in order {
            let node = self.choose(&free, sizes[machine]);
            free.resize(free.len().max(node + 1), NODE);
            machines.resize(free.len(), Vec::new());
            free[node] = free[node].saturating_sub(sizes[machine]);
            machines[node].push(machine);
        }
        machines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_rule_foresees_a_jump_and_both_add_nodes_after_it() {
        let pair = Pair(vec![[vec![0.1; DAY + PASS], vec![0.5; DAY - PASS]].concat(); 20]);
        let ours = pair.run_icefield(0.001, &mut Calibration::default());
        for fleet in [ours, pair.run_vpa(&pair.vpa_proposals(), 1.0, Packing::Spread)] {
            assert!(fleet.overloaded >= PASS && fleet.nodes.len() >= 4, "{} {}", fleet.overloaded, fleet.nodes.len());
        }
    }
}
