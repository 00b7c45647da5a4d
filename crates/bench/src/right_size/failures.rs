//! Failures of nodes with and without warnings, in a model of a fleet: how many replicas do they interrupt?
//!
//! The risks are judged by the leader's own rules. The model only counts replicas, and a move takes no time.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{FailureSign, RiskLevel};
use icefield_sizing::{Member, Risks};
use icefield_spec::Name;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;

use crate::Failure;

const NODES: usize = 200;
const RACK: usize = 20;
/// The replicas of a node at first, and the most that it has room for.
const REPLICAS: (u32, u32) = (10, 16);
/// The seconds of a step, and the steps of a run: half a year.
const STEP: u32 = 600;
const STEPS: u32 = 26_280;
/// The failures of a run. They are far more than in a real fleet, to get a steady figure.
const FAILURES: usize = 1_000;
/// The mean steps from the first error to the failure, and the steps until a node is back.
const LEAD: f64 = 36.0;
const REPAIR: u32 = 24;

/// The results for one share of announced failures and one share of false alarms.
#[derive(Debug, Serialize)]
pub(super) struct FailureResults {
    announced: f64,
    false_alarms: f64,
    /// Without predictions.
    none: Counts,
    /// With nodes that are emptied at random, for about as many moves.
    random: Counts,
    icefield: Counts,
    fewer_interruptions_percent: f64,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Counts {
    interrupted: u32,
    /// All moves, those after failures included.
    moves: u32,
}

/// The events of each step: a node with an error, or with `None` for its failure.
type Script = BTreeMap<u32, Vec<(usize, Option<FailureSign>)>>;

#[derive(Debug, Clone, Copy)]
enum Strategy {
    /// A random node is emptied with this probability in each step.
    Random(f64),
    Predict,
}

pub(super) fn measure() -> Result<Vec<FailureResults>, Failure> {
    let names = (0..NODES).map(|node| Ok((format!("n{node}").parse()?, format!("r{}", node / RACK))));
    let names: Vec<(Name, String)> = names.collect::<Result<_, Failure>>()?;
    let fleet: Vec<Member<'_>> =
        names.iter().map(|(name, rack)| Member { name, rack: Some(rack), zone: Some("a") }).collect();
    let cases = [(0.0, 0.0), (0.2, 0.5), (0.44, 0.1), (0.44, 0.5), (0.44, 0.9), (0.65, 0.1), (0.65, 0.9)];
    let compare = |(announced, false_alarms)| {
        let script = script(announced, false_alarms);
        let (none, icefield) = (run(&fleet, &script, Strategy::Random(0.0)), run(&fleet, &script, Strategy::Predict));
        let emptied = f64::from(icefield.moves.saturating_sub(none.moves)) / f64::from(REPLICAS.0);
        let random = run(&fleet, &script, Strategy::Random(emptied / f64::from(STEPS)));
        let fewer =
            100.0 - 100.0 * f64::from(icefield.interrupted) / f64::from(random.interrupted.min(none.interrupted));
        FailureResults { announced, false_alarms, none, random, icefield, fewer_interruptions_percent: fewer.round() }
    };
    Ok(cases.map(compare).into())
}

/// Draws the failures and the errors. A false alarm looks exactly like a true one: an error in every other step, for a random time.
fn script(announced: f64, false_alarms: f64) -> Script {
    let (mut random, mut script) = (SmallRng::seed_from_u64(1), Script::new());
    let alarms = (FAILURES as f64 * announced * false_alarms / (1.0 - false_alarms)) as usize;
    for case in 0..FAILURES + alarms {
        let (node, end) = (random.gen_range(0..NODES), random.gen_range(0..STEPS));
        if case < FAILURES {
            script.entry(end).or_default().push((node, None));
        }
        if case >= FAILURES || random.gen_bool(announced) {
            let sign = if random.gen_bool(0.5) { FailureSign::MemoryErrors } else { FailureSign::DiskErrors };
            let lead = (-LEAD * random.gen_range(1e-9..1.0_f64).ln()) as u32;
            for step in (end.saturating_sub(lead)..end).filter(|_| random.gen_bool(0.5)) {
                script.entry(step).or_default().push((node, Some(sign)));
            }
        }
    }
    script
}

fn run(fleet: &[Member<'_>], script: &Script, strategy: Strategy) -> Counts {
    let (mut replicas, mut back, mut counts) = ([REPLICAS.0; NODES], [0; NODES], Counts::default());
    let (mut risks, mut known, mut random) = (Risks::default(), BTreeMap::new(), SmallRng::seed_from_u64(2));
    for step in 0..STEPS {
        let (mut signs, mut leaving) = (Vec::new(), BTreeSet::new());
        for (node, sign) in script.get(&step).into_iter().flatten() {
            signs.push((*node, sign.unwrap_or(FailureSign::Lost)));
            if sign.is_none() && leaving.insert(*node) {
                (counts.interrupted, back[*node]) = (counts.interrupted + replicas[*node], step + REPAIR);
            }
        }
        match strategy {
            Strategy::Random(chance) => {
                leaving.extend(random.gen_bool(chance.min(1.0)).then(|| random.gen_range(0..NODES)))
            }
            Strategy::Predict => {
                risks.note(fleet, &signs, step * STEP);
                known = risks.judge(fleet, &known, step * STEP);
            }
        }
        let levels: Vec<_> =
            fleet.iter().map(|member| known.get(member.name).map(|risk: &icefield_api::Risk| risk.level)).collect();
        leaving.extend((0..NODES).filter(|node| levels[*node] == Some(RiskLevel::High)));
        for node in &leaving {
            for _ in 0..std::mem::take(&mut replicas[*node]) {
                let open =
                    (0..NODES).filter(|to| back[*to] <= step && !leaving.contains(to) && replicas[*to] < REPLICAS.1);
                let to = open.min_by_key(|to| (levels[*to], replicas[*to])).unwrap_or(*node);
                (replicas[to], counts.moves) = (replicas[to] + 1, counts.moves + u32::from(to != *node));
            }
        }
    }
    counts
}
