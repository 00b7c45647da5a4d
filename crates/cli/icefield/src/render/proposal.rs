use std::collections::BTreeMap;
use std::fmt::Write as _;

use icefield_api::{MeasuredInputs, RebalanceProposal, Reservation, SolverOutcome};
use icefield_command::paint::style;
use icefield_placement::{Change, ChangeKind};

use crate::render::{Table, count, time};

/// The maximum number of changes that are listed one by one.
const MAX_LISTED: usize = 40;

/// Returns a description of a plan: its inputs, the results of its solvers, its moves and its reservations.
pub(crate) fn proposal(proposal: &RebalanceProposal) -> String {
    let mut room = reservations("to reserve", &proposal.reservations);
    if proposal.unreserved > 0 {
        let _ = writeln!(room, "There is no capacity for {}.", count(proposal.unreserved.into(), "expected replica"));
    }
    let blocks = [measured(proposal.measured), solvers(&proposal.solvers), moves(proposal), room];
    blocks.into_iter().filter(|block| !block.is_empty()).collect::<Vec<_>>().join("\n")
}

fn measured(MeasuredInputs { usage, traffic, risks, forecasts }: MeasuredInputs) -> String {
    let inputs = [
        ("use", usage, "service"),
        ("traffic", traffic, "service"),
        ("risks", risks, "node"),
        ("rising load", forecasts, "service"),
    ];
    let known = inputs.into_iter().filter(|(_, number, _)| *number > 0);
    let parts: Vec<String> =
        known.map(|(input, number, of)| format!("the {input} of {}", count(number.into(), of))).collect();
    if parts.is_empty() { String::new() } else { format!("Taken into account: {}.\n", parts.join(", ")) }
}

/// Compares the solvers, if there are several.
fn solvers(solvers: &[SolverOutcome]) -> String {
    if solvers.len() < 2 {
        return String::new();
    }
    let mut table = Table::new(["SOLVER", "COST", "MOVES", ""]);
    for SolverOutcome { solver, cost, moves, won } in solvers {
        let cost = cost.map_or_else(|| "invalid".to_owned(), |cost| format!("{cost:.2}"));
        table.row([
            solver.clone(),
            cost,
            moves.to_string(),
            if *won { style("best").green().to_string() } else { String::new() },
        ]);
    }
    table.render()
}

/// Returns a line for each service with reservations, which begins with `label`.
pub(super) fn reservations(label: &str, reservations: &[Reservation]) -> String {
    let mut services: BTreeMap<_, Vec<&Reservation>> = BTreeMap::new();
    reservations.iter().for_each(|own| services.entry(&own.service).or_default().push(own));
    let line = |(service, own): (_, Vec<&Reservation>)| {
        let mut nodes: Vec<&str> = own.iter().map(|own| own.node.as_str()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let on = if nodes.len() > 4 { count(nodes.len() as u64, "node") } else { nodes.join(", ") };
        let replicas = count(own.len() as u64, "more replica");
        let until = time(own[0].until, "%H:%M:%S");
        format!("{label}: capacity for {replicas} of {service} on {on}, until {until}\n")
    };
    services.into_iter().take(MAX_LISTED).map(line).collect()
}

/// Describes the moves, and their gain.
fn moves(proposal: &RebalanceProposal) -> String {
    let RebalanceProposal { before, after, changes, .. } = proposal;
    if changes.is_empty() {
        return format!("No better placement was found. The current one costs {before:.2} points.\n");
    }
    let mut table = Table::new(["", "REPLICA", "FROM", "TO", "REASON"]);
    for change in changes.iter().take(MAX_LISTED) {
        table.row(row(change));
    }
    let mut text = table.render();
    if changes.len() > MAX_LISTED {
        let _ = writeln!(text, "  … and {} more", changes.len() - MAX_LISTED);
    }
    if after >= before {
        let _ = writeln!(text, "\n{} would free the capacity.", count(changes.len() as u64, "move"));
        return text;
    }
    let gain = style(format!("{:.2}", before - after)).green().bold();
    // Satisfied preferences can make the cost negative, and then a percentage is meaningless.
    let share = if *before > 0.0 && *after >= 0.0 {
        format!(" ({:.1} %)", (before - after) / before * 100.0)
    } else {
        String::new()
    };
    let moves = count(changes.len() as u64, "move");
    let _ = writeln!(
        text,
        "\nThe placement costs {before:.2} points; {moves} would make that {after:.2}: {gain} less{share}."
    );
    text
}

fn row(change: &Change) -> [String; 5] {
    let (sign, from, to) = match &change.kind {
        ChangeKind::Place { to } => (style("+").green(), None, Some(&to.node)),
        ChangeKind::Move { from, to } => (style("~").yellow(), Some(from), Some(&to.node)),
        ChangeKind::Replace { to } => (style("~").yellow(), Some(&to.node), Some(&to.node)),
        ChangeKind::Remove { from } => (style("-").red(), Some(from), None),
    };
    let name = |node: Option<&icefield_spec::Name>| node.map_or_else(|| "nowhere".into(), ToString::to_string);
    // The rest is the same for all moves, and is meant for `explain`.
    let reason = change.reason.split(';').next().unwrap_or_default();
    [sign.to_string(), change.replica.to_string(), name(from), name(to), reason.to_owned()]
}

#[cfg(test)]
mod tests {
    use icefield_api::StateVersion;
    use icefield_placement::Assignment;
    use icefield_spec::Revision;
    use insta::assert_snapshot;

    use super::*;

    fn shown(after: f64, changes: Vec<Change>) -> String {
        let text = proposal(&RebalanceProposal {
            schema: 1,
            version: StateVersion::new(7),
            before: 120.5,
            after,
            changes,
            reservations: Vec::new(),
            unreserved: 0,
            solvers: Vec::new(),
            measured: MeasuredInputs::default(),
        });
        console::strip_ansi_codes(&text).into_owned()
    }

    #[test]
    fn says_what_moves_and_what_that_gains() {
        let to = |node: &str| Assignment {
            node: node.parse().unwrap(),
            revision: Revision::of("web"),
            ports: Default::default(),
        };
        let change = |text: &str, kind| Change { replica: text.parse().unwrap(), kind, reason: "less crowded".into() };
        let changes = vec![
            change("web/0", ChangeKind::Move { from: "n1".parse().unwrap(), to: to("n12") }),
            change("web/11", ChangeKind::Place { to: to("n1") }),
        ];
        assert!(shown(-20.0, changes.clone()).ends_with("-20.00: 140.50 less.\n"));
        assert_snapshot!(shown(90.0, changes), @r"
           REPLICA  FROM     TO   REASON
        ~  web/0    n1       n12  less crowded
        +  web/11   nowhere  n1   less crowded

        The placement costs 120.50 points; 2 moves would make that 90.00: 30.50 less (25.3 %).
        ");
        assert_snapshot!(shown(90.0, Vec::new()), @"No better placement was found. The current one costs 120.50 points.");
    }
}
