//! All rules on public traces, with the defaults of Kubernetes: a step of 15 s, a target of 80 %, a hold of five minutes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use icefield_api::ScalingRule;
use icefield_autoscale::{LearnedPolicy, Replayer, Trace, seconds};
use icefield_spec::Autoscale;
use serde::Serialize;

use crate::Failure;

/// The seconds of a step, and the steps between two values of a trace.
const STEP: (u32, u16) = (15, 20);
/// The need at the peak of each trace.
const PEAK: f32 = 40.0;
/// The error budget of a service without an SLO.
const BUDGET: f64 = 0.001;

/// The results for one time of start, and one guess of the load between two values.
#[derive(Debug, Serialize)]
pub(super) struct TraceResults {
    start_seconds: u32,
    /// "linear", or "held" if the load jumps.
    between: &'static str,
    /// The unused share of the capacity in percent, over all traces together, by rule.
    unused: BTreeMap<&'static str, f64>,
    /// The lost share of the demand in percent, by trace and by rule.
    lost: BTreeMap<String, BTreeMap<&'static str, f64>>,
    /// The traces on which Icefield loses more than HPA.
    worse: Vec<String>,
    met: bool,
    headroom: HeadroomResults,
}

/// The record of the reinforcement-learning policy. It is relearned every three hours, and judged on the three hours after that.
#[derive(Debug, Default, Serialize)]
struct HeadroomResults {
    periods: u32,
    /// The periods in which it was used, and those of them in which it cost less than the same rule without it.
    used: u32,
    won: u32,
    /// The cost of all periods as they ran, and without it, in steps of one unused replica.
    cost: f64,
    cost_without: f64,
}

impl HeadroomResults {
    fn add(&mut self, replayer: Replayer<'_>) {
        let Replayer { trace, auto, start, budget, .. } = replayer;
        let day = seconds(auto.day);
        let lifetime = LearnedPolicy::lifetime(auto);
        for now in (day..trace.end()).step_by(lifetime as usize) {
            let past = trace.between(now.saturating_sub(LearnedPolicy::DAYS * day), now);
            let policy = LearnedPolicy::learn(&past, auto, start, budget);
            let later = Replayer { trace: &trace.between(now, now + lifetime), ..replayer };
            let cost = later.cost(&policy);
            self.periods += 1;
            self.used += u32::from(policy.headroom.is_some());
            let cost_without = later.cost(&LearnedPolicy { headroom: None, ..policy });
            self.won += u32::from(cost < cost_without);
            self.cost += cost;
            self.cost_without += cost_without;
        }
    }
}

pub(super) fn measure(directory: &Path) -> Result<Vec<TraceResults>, Failure> {
    let mut traces = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".csv")) else { continue };
        let value = |line: &str| line.rsplit(',').next()?.trim().parse::<f32>().ok();
        let values: Vec<f32> = fs::read_to_string(&path)?.lines().filter_map(value).collect();
        let peak = values.iter().copied().fold(f32::MIN_POSITIVE, f32::max);
        traces.insert(name.to_owned(), values.iter().map(|value| value / peak * PEAK).collect());
    }
    if traces.is_empty() {
        return Err(format!("{} has no .csv", directory.display()).into());
    }
    let cases = ["linear", "held"].into_iter().flat_map(|between| [15, 60, 300].map(|start| (between, start)));
    Ok(cases.map(|(between, start)| compare(&traces, between, start)).collect())
}

fn compare(traces: &BTreeMap<String, Vec<f32>>, between: &'static str, start: u32) -> TraceResults {
    let auto = Autoscale::new(2, 100);
    let percent = |share: f64| (share * 1e6).round() / 1e4;
    let mut sums = [[0.0; 2]; ScalingRule::ALL.len()];
    let mut lost = BTreeMap::new();
    let mut worse = Vec::new();
    let mut headroom = HeadroomResults::default();
    for (name, values) in traces {
        let slope = |pair: &[f32]| if between == "held" { 0.0 } else { (pair[1] - pair[0]) / f32::from(STEP.1) };
        let needs = values.windows(2).flat_map(|pair| (0..STEP.1).map(move |at| pair[0] + slope(pair) * f32::from(at)));
        let trace = Trace { start: 0, step: STEP.0, needs: needs.collect() };
        let replayer = Replayer { trace: &trace, auto: &auto, start, fixed: PEAK as u32, budget: BUDGET };
        let outcomes = ScalingRule::ALL.map(|rule| replayer.run(rule));
        headroom.add(replayer);
        for ([unused, paid], outcome) in sums.iter_mut().zip(&outcomes) {
            let capacity = outcome.replicas * trace.needs.len() as f64;
            *unused += outcome.unused * capacity;
            *paid += capacity;
        }
        if outcomes[ScalingRule::Icefield as usize].lost > outcomes[ScalingRule::Hpa as usize].lost {
            worse.push(name.clone());
        }
        lost.insert(
            name.clone(),
            outcomes.iter().map(|outcome| (outcome.rule.name(), percent(outcome.lost))).collect(),
        );
    }
    let unused = sums.map(|[unused, paid]| unused / paid);
    TraceResults {
        start_seconds: start,
        between,
        met: worse.is_empty() && unused[ScalingRule::Icefield as usize] < unused[ScalingRule::Hpa as usize],
        unused: ScalingRule::ALL.iter().zip(unused).map(|(rule, share)| (rule.name(), percent(share))).collect(),
        lost,
        worse,
        headroom,
    }
}
