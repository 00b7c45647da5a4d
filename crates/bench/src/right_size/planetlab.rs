//! Sizes on the traces of PlanetLab: learned on one day, and judged on a later one.

use std::collections::BTreeMap;
use std::fs;
use std::io::read_to_string;
use std::path::Path;

use flate2::read::GzDecoder;
use icefield_sizing::overload::{Load, LoadedNode, most_moves, reliefs};
use icefield_sizing::size::{self, FleetDay};
use icefield_sizing::vertical_proposal;
use icefield_spec::{Bytes, Cpu, Size};
use serde::Serialize;

use crate::Failure;

/// The thousandths of a core of a node: room for three machines at full use.
const NODE: u64 = 3_000;
/// The values of a day, and those between two decisions of the leader.
const DAY: usize = 288;
const PASS: usize = 6;

/// The cores of each machine during one day, by its name.
type MachinesDay = BTreeMap<String, Vec<f32>>;

/// The results over a set of pairs of days.
#[derive(Debug, Serialize)]
pub(super) struct PairResults {
    /// "all", or "consecutive" ones.
    pairs: &'static str,
    rules: BTreeMap<&'static str, Totals>,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Totals {
    nodes: usize,
    /// The share of the nodes' time in which their machines wanted more than they had.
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

/// Returns the results; none if the folder has fewer than two days.
pub(super) fn measure(folder: &Path) -> Result<Vec<PairResults>, Failure> {
    let days = read(folder)?;
    let pair = |(first, second): (usize, usize)| {
        let both =
            days[first].iter().filter_map(|(name, cores)| Some((cores.clone(), days[second].get(name)?.clone())));
        let (learned, judged) = both.unzip();
        Pair { days: (first, second), learned, judged }
    };
    let pairs: Vec<Pair> =
        (0..days.len()).flat_map(|second| (0..second).map(move |first| (first, second))).map(pair).collect();
    let pairs: Vec<Pair> = pairs.into_iter().filter(|pair| !pair.learned.is_empty()).collect();
    let outcomes: Vec<_> = pairs.iter().map(|pair| (pair.days, pair.run(margin(&pairs, pair.days.1)))).collect();
    let results = ["all", "consecutive"].into_iter().filter(|_| !pairs.is_empty()).map(|pairs| {
        let mut rules: BTreeMap<&str, Totals> = BTreeMap::new();
        let chosen = outcomes.iter().filter(|((first, second), _)| pairs == "all" || first + 1 == *second);
        for (rule, day) in chosen.flat_map(|(_, outcome)| outcome) {
            let sum = rules.entry(rule).or_default();
            let overloaded = sum.overloaded_percent * sum.nodes as f64 + day.overloaded_percent * day.nodes as f64;
            sum.nodes += day.nodes;
            (sum.overloaded_percent, sum.moved_percent) =
                (overloaded / sum.nodes as f64, sum.moved_percent.max(day.moved_percent));
        }
        PairResults { pairs, rules }
    });
    Ok(results.collect())
}

fn read(folder: &Path) -> Result<Vec<MachinesDay>, Failure> {
    let mut paths: Vec<_> = fs::read_dir(folder)?.flatten().map(|entry| entry.path()).collect();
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
    let fullness = others.flat_map(|pair| {
        let nodes = spread(&pair.sizes(1.0));
        FleetDay(&pair.judged).fullness(&nodes, &pair.first_shares())
    });
    size::cpu_margin(fullness.collect())
}

impl Pair {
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

    fn run(&self, margin: f32) -> [(&'static str, Totals); 5] {
        let fixed =
            |nodes: Vec<Vec<usize>>| self.totals(&nodes, (0..DAY).map(|time| self.overloaded(&nodes, time)).sum(), 0);
        [
            ("as asked", fixed(first_fit(&vec![1_000; self.learned.len()]))),
            ("vpa, first fit", fixed(first_fit(&self.vertical()))),
            ("vpa, spread", fixed(spread(&self.vertical()))),
            ("icefield, no changes", fixed(spread(&self.sizes(margin)))),
            ("icefield", self.adapt(margin)),
        ]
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

    /// Runs the judged day as the leader would: it learns from the last 24 hours, sizes grow into free room, and machines leave nodes that
    /// are likely to be overloaded.
    fn adapt(&self, margin: f32) -> Totals {
        let sizes = self.sizes(margin);
        let mut fleet = SizedFleet { nodes: spread(&sizes), wanted: sizes.clone(), granted: sizes };
        let (mut overloaded, mut moves) = (0, 0);
        for time in 0..DAY {
            overloaded += self.overloaded(&fleet.nodes, time);
            if (time + 1) % PASS != 0 {
                continue;
            }
            let until_now = |(old, new): (&Vec<f32>, &Vec<f32>)| [&old[time + 1..], &new[..=time]].concat();
            let seen: Vec<Vec<f32>> = self.learned.iter().zip(&self.judged).map(until_now).collect();
            fleet.resize(FleetDay(&seen), margin);
            let loads: Vec<Load> = seen.iter().map(|day| Load::after(day)).collect();
            while moves < most_moves(loads.len()) && fleet.relieve(&loads) {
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
        let (shares, recent) = (day.shares(&self.nodes), day.recent());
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
                if self.wanted[*machine] - self.granted[*machine] <= self.room(node) {
                    self.granted[*machine] = self.wanted[*machine];
                }
            }
        }
    }

    /// Makes the best move to a node with room. Returns false if none is worth it.
    fn relieve(&mut self, loads: &[Load]) -> bool {
        let loaded = |machines: &Vec<usize>| LoadedNode::new(Cpu::from_millis(NODE), machines.clone());
        let nodes: Vec<LoadedNode> = self.nodes.iter().map(loaded).collect();
        let rooms: Vec<u64> = (0..nodes.len()).map(|node| self.room(node)).collect();
        let with_room = |from: usize, at: usize| {
            (0..nodes.len()).filter(|to| *to != from && rooms[*to] >= self.granted[self.nodes[from][at]]).collect()
        };
        let Some(best) = reliefs(loads, &nodes, |_, _| Some(0), with_room).first().copied() else { return false };
        let machine = self.nodes[best.from].remove(best.replica);
        self.nodes[best.to].push(machine);
        self.grow();
        true
    }
}

/// Puts each machine, the largest first, on the node that `choose` picks of the free room of all, or on a new one if it does not fit there.
fn pack(sizes: &[u64], nodes: usize, choose: impl Fn(&[u64], u64) -> Option<usize>) -> Vec<Vec<usize>> {
    let (mut room, mut machines, mut order) =
        (vec![NODE; nodes], vec![Vec::new(); nodes], (0..sizes.len()).collect::<Vec<_>>());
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
