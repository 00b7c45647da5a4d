//! The search for gate schedules: alone, and alternating with the methods of tsnkit.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_spec::{Name, Nanos};
use icefield_tsn::{Link, Network, PeriodicFlow, PortName, Shaper, Switch};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::TimeArguments;
use crate::Failure;
use crate::statistics::TimeStatistics;

/// A network with links of 1 Gbit/s, as tsnkit describes it.
#[derive(Debug, Default, Deserialize)]
struct TsnScenario {
    /// Each as its two ends, and the nanoseconds for processing a frame after it. A link may be listed in both directions.
    links: Vec<[u64; 3]>,
    /// Each as source, destination, bytes on the wire, period and deadline.
    flows: Vec<[u64; 5]>,
    /// For each method: true if it has found a schedule, and its seconds.
    methods: BTreeMap<String, (bool, f64)>,
}

/// The scenarios that each method has solved.
#[derive(Debug, Default, Serialize)]
pub(crate) struct PeerResults {
    scenarios: usize,
    icefield: Solved,
    methods: BTreeMap<String, Solved>,
    /// The scenarios that some method has solved and Icefield has not.
    only_by_others: usize,
}

#[derive(Debug, Default, Serialize)]
struct Solved {
    solved: usize,
    /// The time for all scenarios, solved or not.
    seconds: f64,
    /// The method's time and Icefield's for the scenarios that both have solved.
    seconds_where_both_solve: [f64; 2],
}

impl TsnScenario {
    /// Returns the network with tsnkit's assumptions: perfect clocks and senders, and no other traffic.
    fn network(&self) -> Result<Network, Failure> {
        let name = |number: u64| Name::new(&format!("v{number}"));
        let mut neighbours: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        let mut network = Network::default();
        let settings = &mut network.settings;
        settings.precision = Nanos::new(0);
        settings.jitter = Nanos::new(0);
        settings.best_effort = false;
        for &[one, other, processing] in &self.links {
            if neighbours.entry(one).or_default().insert(other) && neighbours.entry(other).or_default().insert(one) {
                let end = |own, peer| name(own).map(|owner| PortName { owner, port: format!("p{peer}") });
                let ends = [end(one, other)?, end(other, one)?];
                let delay = Nanos::new(processing);
                network.links.push(Link {
                    ends,
                    megabits: 1_000,
                    delay,
                    queues: 7,
                    shaper: Shaper::Gates,
                    offload: false,
                });
            }
        }
        for (number, peers) in neighbours {
            if peers.len() == 1 {
                network.devices.push(name(number)?);
            } else {
                let ports = peers.iter().map(|peer| format!("p{peer}")).collect();
                network.switches.push(Switch { name: name(number)?, ports, latency: Nanos::new(0), entries: u32::MAX });
            }
        }
        for (at, &[source, to, size, every, deadline]) in (0..).zip(&self.flows) {
            let [every, deadline] = [every, deadline].map(Nanos::new);
            let bytes = size as u32 - PeriodicFlow::FRAME_OVERHEAD_BYTES;
            network.flows.push(PeriodicFlow {
                name: name(at)?,
                source: name(source)?,
                to: name(to)?,
                every,
                bytes,
                deadline,
            });
        }
        Ok(network)
    }

    /// Returns true if Icefield finds a schedule, and the time that this takes.
    fn solve(&self) -> Result<(bool, Duration), Failure> {
        let network = self.network()?;
        let start = Instant::now();
        Ok((network.schedule(|_| false).is_ok(), start.elapsed()))
    }
}

/// Measures 20 sets of 1,000 flows, on rings and lines of 20 switches with a station each.
pub(super) fn thousand_flows() -> Result<TimeStatistics, Failure> {
    let mut times = Vec::new();
    for seed in 0..20 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut scenario = TsnScenario::default();
        scenario.links.extend((0..20).map(|at| [at, at + 20, 2_000]));
        scenario.links.extend((0..19 + seed % 2).map(|at| [at, (at + 1) % 20, 2_000]));
        for _ in 0..1_000 {
            let source = random.random_range(0..20);
            let step = random.random_range(1..20);
            let every = 1_000_000 << random.random_range(0..4);
            scenario.flows.push([
                20 + source,
                20 + (source + step) % 20,
                random.random_range(100..=500),
                every,
                1_000_000,
            ]);
        }
        let (is_solved, took) = scenario.solve()?;
        times.push(is_solved.then_some(took).ok_or_else(|| format!("the flows of seed {seed} got no schedule"))?);
    }
    Ok(TimeStatistics::new(Duration::from_secs(1), times))
}

pub(super) fn compare(arguments: &TimeArguments) -> Result<PeerResults, Failure> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(&arguments.python);
    command.args(["-c", include_str!("peer.py"), &arguments.methods.join(","), &arguments.seconds.to_string()]);
    let mut peer = command.current_dir(directory.path()).stdout(Stdio::piped()).spawn()?;
    let mut comparison = PeerResults::default();
    for line in BufReader::new(peer.stdout.take().ok_or("Python has no stdout")?).lines() {
        let scenario: TsnScenario = serde_json::from_str(&line?)?;
        let (is_solved, took) = scenario.solve()?;
        let own = (is_solved, took.as_secs_f64());
        comparison.scenarios += 1;
        comparison.icefield.add(own, own);
        comparison.only_by_others += usize::from(!is_solved && scenario.methods.values().any(|(solved, _)| *solved));
        for (method, result) in scenario.methods {
            comparison.methods.entry(method).or_default().add(result, own);
        }
    }
    if peer.wait()?.success() {
        Ok(comparison)
    } else {
        Err("tsnkit has failed; `pip install tsnkit` installs it".into())
    }
}

impl Solved {
    fn add(&mut self, (is_solved, seconds): (bool, f64), icefield: (bool, f64)) {
        self.solved += usize::from(is_solved);
        self.seconds += seconds;
        if is_solved && icefield.0 {
            self.seconds_where_both_solve[0] += seconds;
            self.seconds_where_both_solve[1] += icefield.1;
        }
    }
}
