//! Circuits, their progress and their results.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use icefield::paint::style;
use icefield::render::{Table, count};
use icefield_api::ServiceStatus;
use icefield_spec::{Bytes, Name, ServiceName, Spec};

use crate::{ControlFlow, Outcome, Progress, RunState, Stage, Task};

/// The maximum number of rows of a histogram.
const MAX_ROWS: usize = 32;

/// The length of the longest bar.
const MAX_BAR_WIDTH: u64 = 40;

/// Formats a memory size with at most three digits.
pub(super) fn memory(bytes: u128) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let power = bytes.max(1).ilog2() as usize / 10;
    let Some(unit) = UNITS.get(power) else { return "more than 1000 EiB".into() };
    let amount = format!("{:.1}", bytes as f64 / (1_u128 << (10 * power)) as f64);
    format!("{} {unit}", if amount.len() > 4 { &amount[..amount.len() - 2] } else { amount.trim_end_matches(".0") })
}

fn size(task: &Task) -> String {
    let program = task.program();
    format!("{}, {}", count(program.qubits as u64, "qubit"), count(program.operations as u64, "operation"))
}

/// Describes a circuit and its needs.
pub(super) fn check(task: &Task) -> String {
    let flow = match task.program().flow {
        ControlFlow::Unitary => "the measurements come last",
        ControlFlow::MidCircuit => "mid-circuit measurements or resets, so it gives only counts",
        ControlFlow::Dynamic => "loops or computations on measured bits, so it gives only counts, on one replica",
    };
    let needed = memory(task.memory(task.program().qubits, 1));
    format!("{}; {flow}\nThe method {} needs {needed}.\n", size(task), task.method())
}

/// Describes a run that has just been declared. `nodes` has the node of each replica.
pub(super) fn started(run: &ServiceName, task: &Task, each: Bytes, nodes: &[Name]) -> String {
    let names: Vec<&str> = nodes.iter().map(Name::as_str).collect::<BTreeSet<_>>().into_iter().collect();
    let on = if names.len() > 4 { count(names.len() as u64, "node") } else { names.join(", ") };
    let replicas = count(nodes.len() as u64, "replica");
    format!("{run}: {}, method {}; {replicas} of {} on {on}\n", size(task), task.method(), memory(each.get().into()))
}

/// Formats the progress line of an active run.
pub(super) fn progress(state: &RunState, waiting: Option<&str>) -> String {
    let percent = |share: f64| format!("{:.0} %", (100.0 * share).floor());
    let mut parts = Vec::new();
    if let RunState::Running(Progress { done, seconds_left, saved, resumed, checkpoint_failed }) = state {
        parts.push(percent(*done));
        if waiting.is_none() && *done < 1.0 {
            parts.extend(seconds_left.map(|left| format!("about {} left", span(left))));
        }
        parts.extend(resumed.map(|share| format!("resumed from {}", percent(share))));
        if saved != resumed {
            parts.extend(saved.map(|share| format!("checkpoint at {}", percent(share))));
        }
        parts.extend(checkpoint_failed.then(|| "the last checkpoint could not be written".to_owned()));
    }
    parts.extend(waiting.or(parts.is_empty().then_some("starting")).map(str::to_owned));
    format!("{} {}\n", style("…").for_stderr().yellow(), parts.join(" · "))
}

fn span(seconds: f64) -> String {
    match seconds {
        ..120.0 => format!("{:.0} s", seconds.ceil()),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        _ => format!("{:.0} h", seconds / 3600.0),
    }
}

/// Returns the histogram, the amplitudes and the expectation values of a run.
pub(super) fn outcome(outcome: &Outcome) -> String {
    let results = &outcome.results;
    let mut blocks = Vec::new();
    blocks.extend((outcome.shots > 0).then(|| histogram(&outcome.registers.join(" "), &results.counts)));
    // Adding zero turns a negative zero, which rounding leaves, into a plain one.
    let rounded = |number: f64| (number * 1e6).round() / 1e6 + 0.0;
    if !results.amplitudes.is_empty() {
        let mut table = Table::new(["STATE", "AMPLITUDE", "PROBABILITY"]);
        for own in &results.amplitudes {
            let amplitude = format!("{:+.6} {:+.6}i", rounded(own.re), rounded(own.im));
            table.row([own.state.clone(), amplitude, format!("{:.6}", own.re.powi(2) + own.im.powi(2))]);
        }
        blocks.push(table.render());
    }
    if !results.expectations.is_empty() {
        let mut table = Table::new(["OBSERVABLE", "EXPECTATION"]);
        results
            .expectations
            .iter()
            .for_each(|own| table.row([own.observable.clone(), format!("{:+.6}", rounded(own.value))]));
        blocks.push(table.render());
    }
    let mut end = match outcome.shots {
        0 => format!("simulated in {:.2} s", outcome.seconds),
        shots => format!("{} with seed {} in {:.2} s", count(shots.into(), "shot"), outcome.seed, outcome.seconds),
    };
    if let Some(share) = outcome.resumed {
        let _ = write!(end, " from a checkpoint at {:.0} %", (100.0 * share).floor());
    }
    if outcome.replicas > 1 {
        let bytes = memory(outcome.exchange_bytes.into());
        let seconds = outcome.exchange_seconds;
        let _ = write!(
            end,
            ", of which {seconds:.2} s for the exchange of {bytes} by each of {} replicas",
            outcome.replicas
        );
    }
    if results.approximate {
        let bound =
            results.fidelity.map(|bound| format!(", with a fidelity of at least {bound:.4}")).unwrap_or_default();
        let _ =
            write!(end, "\n{}: the state was truncated{bound}; raise --bond-dimension", style("approximate").yellow());
    }
    blocks.push(end + "\n");
    blocks.join("\n")
}

/// Draws the most frequent results, in the order of their bits.
fn histogram(heading: &str, counts: &BTreeMap<String, u64>) -> String {
    let mut rows: Vec<(&String, u64)> = counts.iter().map(|(bits, shots)| (bits, *shots)).collect();
    let sum = |rows: &[(&String, u64)]| rows.iter().map(|(_, shots)| *shots).fold(0, u64::saturating_add);
    let total = sum(&rows).max(1);
    let most = counts.values().copied().max().unwrap_or(0).max(1);
    rows.sort_by_key(|(_, shots)| Reverse(*shots));
    let others = rows.split_off(MAX_ROWS.min(rows.len()));
    rows.sort();
    let mut table = Table::new([heading, "SHOTS", "SHARE", ""]);
    for (bits, shots) in rows {
        let bar = "█".repeat((u128::from(shots) * u128::from(MAX_BAR_WIDTH)).div_ceil(most.into()) as usize);
        let share = format!("{:5.1} %", 100.0 * shots as f64 / total as f64);
        table.row([bits.clone(), format!("{shots:5}"), share, style(bar).cyan().to_string()]);
    }
    let mut text = table.render();
    if !others.is_empty() {
        let results = count(others.len() as u64, "rarer result");
        let shots = count(sum(&others), "shot");
        let _ = writeln!(text, "… and {results} with {shots}; --json has all");
    }
    text
}

/// Renders the table of simulation runs.
pub(super) fn runs(runs: &[(&ServiceStatus, Option<Stage>)], spec: &Spec) -> String {
    if runs.is_empty() {
        return "There are no runs. `icefield quantum run FILE.qasm` starts one.\n".into();
    }
    let mut table = Table::new(["RUN", "STAGE", "REPLICAS", "MEMORY PER REPLICA", "NODES"]);
    for (run, stage) in runs {
        let stage = match stage {
            None => "unknown".to_owned(),
            Some(Stage::Starting) => "starting".to_owned(),
            Some(Stage::Running(done)) => format!("{:.0} %", (100.0 * done).floor()),
            Some(Stage::Done) => style("done").green().to_string(),
            Some(Stage::Failed) => style("failed").red().to_string(),
        };
        let each = spec.services.get(&run.name).map(|service| memory(service.unit.memory.get().into()));
        let nodes: BTreeSet<&str> =
            run.replicas.iter().filter_map(|replica| Some(replica.node.as_ref()?.as_str())).collect();
        let nodes = Vec::from_iter(nodes).join(", ");
        table.row([
            run.name.to_string(),
            stage,
            format!("{}/{}", run.running, run.desired),
            each.unwrap_or_default(),
            nodes,
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_any_size_has_few_digits() {
        let words = [0, 1536, 100 << 20, 16 << 60, u128::MAX].map(memory);
        assert_eq!(words, ["0 B", "1.5 KiB", "100 MiB", "16 EiB", "more than 1000 EiB"]);
    }

    #[test]
    fn a_histogram_keeps_the_most_frequent_results_in_order() {
        let counts = (0..40).map(|result| (format!("{result:06b}"), result + 1)).collect();
        let text = console::strip_ansi_codes(&histogram("c", &counts)).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], format!("001000      9    1.1 %  {}", "█".repeat(9)));
        assert_eq!(lines[MAX_ROWS + 1], "… and 8 rarer results with 36 shots; --json has all");
    }
}
