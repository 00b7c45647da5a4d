//! Failures of nodes with and without warnings, in the simulator: how many replicas do they interrupt?

use std::thread::scope;

use icefield_sim::warnings::{Impact, Reaction, Scenario, run};
use serde::Serialize;

use crate::Failure;

/// The shares of announced failures and of false alarms. Of failed disks, 44 % had shown a strong sign (Pinheiro et al., FAST 2007), and
/// at least 65 % of uncorrectable memory errors follow corrected ones (Schroeder et al., SIGMETRICS 2009).
const CASES: [(f64, f64); 6] = [(0.2, 0.5), (0.44, 0.1), (0.44, 0.5), (0.44, 0.9), (0.65, 0.1), (0.65, 0.9)];

/// The number of seeds without warnings. There the difference is so small that one seed cannot tell it from chance.
const SEEDS: u64 = 10;

/// The results of all runs.
#[derive(Debug, Serialize)]
pub(super) struct FailureRuns {
    /// For each seed, without predictions and with them.
    without_warnings: Vec<Vec<Counts>>,
    with_warnings: Vec<FailureResults>,
}

/// The results for one share of announced failures and one share of false alarms.
#[derive(Debug, Serialize)]
struct FailureResults {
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
pub(super) fn measure(failures: u32) -> Result<FailureRuns, Failure> {
    let unannounced = Scenario { seed: 1, failures, announced: 0.0, false_alarms: 0.0 };
    let with_seed = |seed| count_side_by_side(&Scenario { seed, ..unannounced }, [Reaction::Ignore, Reaction::Avoid]);
    let without_warnings = (1..=SEEDS).map(with_seed).collect::<Result<Vec<_>, _>>()?;
    let none = without_warnings[0][0];
    let compare = |(announced, false_alarms)| {
        let both = count_side_by_side(
            &Scenario { announced, false_alarms, ..unannounced },
            [Reaction::Blind, Reaction::Avoid],
        )?;
        let blind = both[0];
        let icefield = both[1];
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
    let with_warnings = CASES.into_iter().map(compare).collect::<Result<_, Failure>>()?;
    Ok(FailureRuns { without_warnings, with_warnings })
}

/// Runs one case with each reaction. Each run has a runtime of its own, and so needs a thread.
fn count_side_by_side(scenario: &Scenario, reactions: [Reaction; 2]) -> Result<Vec<Counts>, Failure> {
    scope(|scope| {
        let runs = reactions.map(|reaction| scope.spawn(move || run(scenario, reaction)));
        let mut counts = Vec::new();
        for run in runs {
            let Impact { interrupted, moves } = run.join().map_err(|_| "the simulator has panicked")??;
            counts.push(Counts { interrupted, moves });
        }
        Ok(counts)
    })
}
