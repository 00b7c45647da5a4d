//! Failures of nodes with and without warnings, in the simulator: how many replicas do they interrupt?

use std::thread::scope;

use icefield_sim::warnings::{Harm, Reaction, Scenario, run};
use serde::Serialize;

use crate::Failure;

/// The shares of announced failures and of false alarms. Of failed disks, 44 % had shown a strong sign (Pinheiro et al., FAST 2007), and
/// at least 65 % of uncorrectable memory errors follow corrected ones (Schroeder et al., SIGMETRICS 2009).
const CASES: [(f64, f64); 7] =
    [(0.0, 0.0), (0.2, 0.5), (0.44, 0.1), (0.44, 0.5), (0.44, 0.9), (0.65, 0.1), (0.65, 0.9)];

/// The results for one share of announced failures and one share of false alarms.
#[derive(Debug, Serialize)]
pub(super) struct FailureResults {
    announced: f64,
    false_alarms: f64,
    /// Without predictions.
    none: Counts,
    /// With as many warnings, but about random nodes.
    blind: Counts,
    icefield: Counts,
    /// Compared with the better of the other two.
    fewer_interruptions_percent: f64,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct Counts {
    interrupted: usize,
    /// All moves, those after failures included.
    moves: usize,
}

/// Runs all cases with this many `failures` each.
pub(super) fn measure(failures: u32) -> Result<Vec<FailureResults>, Failure> {
    let count = |case, reactions: &[Reaction]| count_side_by_side(failures, case, reactions);
    let none = count((0.0, 0.0), &[Reaction::Ignore])?[0];
    let compare = |(announced, false_alarms)| {
        let both = count((announced, false_alarms), &[Reaction::Blind, Reaction::Avoid])?;
        let (blind, icefield) = (both[0], both[1]);
        let fewer = 100.0 - 100.0 * icefield.interrupted as f64 / blind.interrupted.min(none.interrupted) as f64;
        Ok(FailureResults {
            announced,
            false_alarms,
            none,
            blind,
            icefield,
            fewer_interruptions_percent: fewer.round(),
        })
    };
    CASES.into_iter().map(compare).collect()
}

/// Runs one case with each reaction. Each run has a runtime of its own, and so needs a thread.
fn count_side_by_side(
    failures: u32,
    (announced, false_alarms): (f64, f64),
    reactions: &[Reaction],
) -> Result<Vec<Counts>, Failure> {
    let scenario = &Scenario { seed: 1, failures, announced, false_alarms };
    scope(|scope| {
        let runs: Vec<_> = reactions.iter().map(|reaction| scope.spawn(move || run(scenario, *reaction))).collect();
        let mut counts = Vec::new();
        for run in runs {
            let Harm { interrupted, moves } = run.join().map_err(|_| "the simulator has panicked")??;
            counts.push(Counts { interrupted, moves });
        }
        Ok(counts)
    })
}
