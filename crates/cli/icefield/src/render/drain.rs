use icefield_api::{DrainOutcome, DrainReport, DrainWait, DrainedReplica, PinReason};
use icefield_placement::Exclusion;
use icefield_spec::Name;

use crate::paint::style;
use crate::render::{Table, count};

/// The maximum number of replicas that are listed one by one.
const MAX_LISTED: usize = 40;
/// The maximum number of remaining replicas that are named while a drain is followed.
const MAX_NAMED: usize = 12;

/// Returns a line for each replica with what a drain of its node would do to it.
pub(crate) fn drain(report: &DrainReport) -> String {
    if report.replicas.is_empty() {
        return format!("Nothing runs on {}.\n", report.node);
    }
    let mut table = Table::new(["", "REPLICA", "OUTCOME"]);
    for row in report.replicas.iter().take(MAX_LISTED) {
        let sign = match &row.outcome {
            DrainOutcome::Moves { .. } => style("~").yellow(),
            DrainOutcome::Stops { .. } => style("-").red(),
            DrainOutcome::Stays { .. } => style("✗").red(),
            DrainOutcome::Completes => style("…").yellow(),
        };
        table.row([sign.to_string(), row.replica.to_string(), outcome(&report.node, row)]);
    }
    for moved in report.others.iter().take(MAX_LISTED) {
        let text = format!("moves from {} to {}, to free capacity", moved.from, moved.to);
        table.row([style("~").yellow().to_string(), moved.replica.to_string(), text]);
    }
    let mut text = table.render();
    let more = report.replicas.len().saturating_sub(MAX_LISTED) + report.others.len().saturating_sub(MAX_LISTED);
    if more > 0 {
        text.push_str(&format!("  … and {more} more\n"));
    }
    if report.replicas.iter().any(|row| matches!(row.outcome, DrainOutcome::Stays { .. })) {
        let node = &report.node;
        text.push_str(&format!("{node} will not be empty until all replicas can be evicted; those to be stopped keep running until then.\n"));
    }
    text
}

/// Returns lines about the rest of a drain: first the replicas that are left, then the reasons why some cannot leave yet.
pub(crate) fn drain_remaining(report: &DrainReport) -> Vec<String> {
    let replicas = &report.replicas;
    if replicas.is_empty() {
        return vec!["all replicas evicted; waiting for them to stop".to_owned()];
    }
    let mut names: Vec<String> = replicas.iter().take(MAX_NAMED).map(|row| row.replica.to_string()).collect();
    if replicas.len() > MAX_NAMED {
        names.push(format!("… {} more", replicas.len() - MAX_NAMED));
    }
    let kept = replicas.iter().filter(|row| match &row.outcome {
        DrainOutcome::Moves { waits_for, .. } => waits_for.is_some(),
        DrainOutcome::Stops { .. } => false,
        DrainOutcome::Stays { .. } | DrainOutcome::Completes => true,
    });
    let mut lines = vec![format!("{} left: {}", count(replicas.len() as u64, "replica"), names.join(", "))];
    lines.extend(kept.take(MAX_NAMED).map(|row| format!("{} {}", row.replica, outcome(&report.node, row))));
    lines
}

/// Returns what will happen to a replica on `node`.
fn outcome(node: &Name, row: &DrainedReplica) -> String {
    let service = &row.replica.service;
    match &row.outcome {
        DrainOutcome::Moves { to, stops_first, waits_for } => {
            let first = if *stops_first { "; it is stopped first, because it must not run twice" } else { "" };
            let wait = match waits_for {
                None => String::new(),
                Some(DrainWait::Rollout) => format!(" when the rollout of {service} finishes"),
                Some(DrainWait::Health) => format!(" when more replicas of {service} are healthy"),
            };
            format!("moves to {to}{wait}{first}")
        }
        DrainOutcome::Stops { reason: PinReason::Volumes } => {
            format!("will be down until `icefield node uncordon {node}`: its volumes are on {node}")
        }
        DrainOutcome::Stops { reason: PinReason::Daemon } => {
            "stops: it is this node's daemon replica".to_owned()
        }
        DrainOutcome::Stays { obstacles } if obstacles.is_empty() => "cannot be evicted: there is no other node".to_owned(),
        DrainOutcome::Stays { obstacles } => {
            let obstacles: Vec<String> = obstacles.iter().map(obstacle).collect();
            format!("cannot be evicted: {}", obstacles.join("; "))
        }
        DrainOutcome::Completes => "runs to completion first".to_owned(),
    }
}

fn obstacle(obstacle: &Exclusion) -> String {
    let Exclusion { rule, nodes, examples, fix } = obstacle;
    let which = match examples.as_slice() {
        [only] if *nodes == 1 => only.to_string(),
        _ => count(*nodes, "node"),
    };
    format!("{rule} excludes {which} ({fix})")
}

#[cfg(test)]
mod tests {
    use icefield_api::{NodeState, ReplicaMove};
    use insta::assert_snapshot;

    use super::*;

    fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
        text.parse().unwrap()
    }

    fn report(replicas: Vec<(&str, DrainOutcome)>) -> DrainReport {
        let row = |(replica, outcome): (&str, DrainOutcome)| DrainedReplica { replica: replica.parse().unwrap(), outcome };
        DrainReport {
            schema: 1,
            node: name("n1"),
            state: NodeState::Draining,
            stopped: false,
            replicas: replicas.into_iter().map(row).collect(),
            others: Vec::new(),
        }
    }

    fn all() -> DrainReport {
        let moves = |to, stops_first, waits_for| DrainOutcome::Moves { to: name(to), stops_first, waits_for };
        let spread = Exclusion {
            rule: "spread node max 1".into(),
            nodes: 1,
            examples: vec![name("n2")],
            fix: "raise max to 2".into(),
        };
        let mut report = report(vec![
            ("biller/0", moves("n2", true, None)),
            ("db/0", DrainOutcome::Stops { reason: PinReason::Volumes }),
            ("log/2", DrainOutcome::Stops { reason: PinReason::Daemon }),
            ("migrate/7", DrainOutcome::Completes),
            ("one/0", DrainOutcome::Stays { obstacles: Vec::new() }),
            ("web/0", DrainOutcome::Stays { obstacles: vec![spread] }),
            ("web/1", moves("n3", false, Some(DrainWait::Health))),
        ]);
        report.others = vec![ReplicaMove { replica: "api/0".parse().unwrap(), from: name("n2"), to: name("n3") }];
        report
    }

    #[test]
    fn says_what_becomes_of_each_replica() {
        assert_snapshot!(console::strip_ansi_codes(&drain(&all())));
        assert_snapshot!(drain(&report(Vec::new())), @"Nothing runs on n1.");
    }

    #[test]
    fn says_what_is_left_and_what_keeps_it() {
        assert_snapshot!(drain_remaining(&all()).join("\n"));
        assert_snapshot!(drain_remaining(&report(Vec::new())).join("\n"), @"all replicas evicted; waiting for them to stop");
        let many = (0..50).map(|index| (format!("web/{index}"), DrainOutcome::Stays { obstacles: Vec::new() }));
        let many: Vec<_> = many.collect();
        let lines = drain_remaining(&report(many.iter().map(|(name, outcome)| (name.as_str(), outcome.clone())).collect()));
        assert_eq!(lines.len(), 1 + MAX_NAMED);
        assert!(lines[0].starts_with("50 replicas left: web/0, ") && lines[0].ends_with(", … 38 more"), "{}", lines[0]);
    }
}
