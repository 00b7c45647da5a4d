use icefield_api::{DrainOutcome, DrainReport};
use icefield_command::paint::style;
use icefield_fleet::drain::outcome;

use crate::render::Table;

/// The maximum number of replicas that are listed one by one.
const MAX_LISTED: usize = 40;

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
        text.push_str(&format!(
            "{node} will not be empty until all replicas can be evicted; those to be stopped keep running until then.\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use icefield_api::{DisruptionWait, DrainedReplica, NodeState, PinReason, ReplicaMove};
    use icefield_fleet::drain::{MAX_NAMED, drain_remaining};
    use icefield_placement::Exclusion;
    use insta::assert_snapshot;

    use super::*;

    fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
        text.parse().unwrap()
    }

    fn report(replicas: Vec<(&str, DrainOutcome)>) -> DrainReport {
        let row =
            |(replica, outcome): (&str, DrainOutcome)| DrainedReplica { replica: replica.parse().unwrap(), outcome };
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
            kind: icefield_placement::RuleKind::Other,
            rule: "spread node max 1".into(),
            nodes: 1,
            examples: vec![name("n2")],
            fix: "raise max to 2".into(),
        };
        let mut report = report(vec![
            ("biller/0", moves("n2", true, None)),
            ("db/0", DrainOutcome::Stops { reason: PinReason::Volumes, waits_for: Some(DisruptionWait::Rollout) }),
            ("log/2", DrainOutcome::Stops { reason: PinReason::Daemon, waits_for: None }),
            ("migrate/7", DrainOutcome::Completes),
            ("one/0", DrainOutcome::Stays { obstacles: Vec::new() }),
            ("web/0", DrainOutcome::Stays { obstacles: vec![spread] }),
            ("web/1", moves("n3", false, Some(DisruptionWait::Unavailable { replica: "web/2".parse().unwrap() }))),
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
        let lines =
            drain_remaining(&report(many.iter().map(|(name, outcome)| (name.as_str(), outcome.clone())).collect()));
        assert_eq!(lines.len(), 1 + MAX_NAMED);
        assert!(lines[0].starts_with("50 replicas left: web/0, ") && lines[0].ends_with(", … 38 more"), "{}", lines[0]);
    }
}
