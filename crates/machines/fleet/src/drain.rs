//! Explains the progress of a drain.

use icefield_api::{DisruptionWait, DrainOutcome, DrainReport, DrainedReplica, PinReason};
use icefield_command::format::count;
use icefield_plan::Exclusion;
use icefield_spec::Name;

/// The maximum number of remaining replicas that are named while a drain is followed.
pub const MAX_NAMED: usize = 12;

/// Describes an unfinished drain: the remaining replicas, then what blocks their eviction.
pub fn drain_remaining(report: &DrainReport) -> Vec<String> {
    let replicas = &report.replicas;
    if replicas.is_empty() {
        return vec!["all replicas evicted; waiting for them to stop".to_owned()];
    }
    let mut names: Vec<String> = replicas.iter().take(MAX_NAMED).map(|row| row.replica.to_string()).collect();
    if replicas.len() > MAX_NAMED {
        names.push(format!("… {} more", replicas.len() - MAX_NAMED));
    }
    let kept = replicas.iter().filter(|row| match &row.outcome {
        DrainOutcome::Moves { waits_for, .. } | DrainOutcome::Stops { waits_for, .. } => waits_for.is_some(),
        DrainOutcome::Stays { .. } | DrainOutcome::Completes => true,
    });
    let mut lines = vec![format!("{} left: {}", count(replicas.len() as u64, "replica"), names.join(", "))];
    lines.extend(kept.take(MAX_NAMED).map(|row| format!("{} {}", row.replica, outcome(&report.node, row))));
    lines
}

/// Returns what will happen to a replica on `node`.
pub fn outcome(node: &Name, row: &DrainedReplica) -> String {
    let wait =
        |reason: &Option<DisruptionWait>| reason.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
    match &row.outcome {
        DrainOutcome::Moves { to, stops_first, waits_for } => {
            let first = if *stops_first { "; it is stopped first, because it must not run twice" } else { "" };
            format!("moves to {to}{first}{}", wait(waits_for))
        }
        DrainOutcome::Stops { reason: PinReason::Volumes, waits_for } => {
            format!("will be down until `icefield node uncordon {node}`: its volumes are on {node}{}", wait(waits_for))
        }
        DrainOutcome::Stops { reason: PinReason::Daemon, .. } => "stops: it is this node's daemon replica".to_owned(),
        DrainOutcome::Stays { obstacles } if obstacles.is_empty() => {
            "cannot be evicted: there is no other node".to_owned()
        }
        DrainOutcome::Stays { obstacles } => {
            let obstacles: Vec<String> = obstacles.iter().map(blocker).collect();
            format!("cannot be evicted: {}", obstacles.join("; "))
        }
        DrainOutcome::Completes => "runs to completion first".to_owned(),
    }
}

fn blocker(blocker: &Exclusion) -> String {
    let Exclusion { rule, nodes, examples, fix, .. } = blocker;
    let which = match examples.as_slice() {
        [only] if *nodes == 1 => only.to_string(),
        _ => count(*nodes, "node"),
    };
    format!("{rule} excludes {which} ({fix})")
}
