use std::collections::BTreeMap;
use std::fmt::Write as _;

use icefield_api::{ChangeAction, ChangedObject, FieldChange, PlanReport, PlannedChange, UnplacedReplica};
use icefield_command::paint::{one_line, style};
use icefield_spec::ServiceName;

use crate::render::count;
use crate::render::scale::planned_scale;

/// The maximum number of a service's replicas that are listed one by one.
const MAX_LISTED: usize = 12;

/// Returns the changes that an apply would make, and where replicas would go.
pub(crate) fn plan(report: &PlanReport) -> String {
    let mut text = String::new();
    let (replicas, declared): (Vec<_>, Vec<_>) =
        report.changes.iter().partition(|change| change.kind == ChangedObject::Replica);
    for change in &declared {
        let why = if change.fields.is_empty() { reason(change) } else { String::new() };
        let _ = writeln!(text, "{} {} {}{why}", sign(change.action), change.kind, change.name);
        text.push_str(&fields(&change.fields));
    }
    let mut by_service: BTreeMap<&str, Vec<&PlannedChange>> = BTreeMap::new();
    for change in replicas {
        by_service.entry(change.name.rsplit_once('/').map_or("", |(service, _)| service)).or_default().push(change);
    }
    for changes in by_service.values() {
        for change in changes.iter().take(MAX_LISTED) {
            let _ = writeln!(text, "{} {}  {} {}", sign(change.action), change.name, change.action, change.reason);
        }
        if changes.len() > MAX_LISTED {
            let _ = writeln!(text, "  … and {} more", changes.len() - MAX_LISTED);
        }
    }
    let mut unplaced: BTreeMap<&ServiceName, Vec<&UnplacedReplica>> = BTreeMap::new();
    for replica in &report.unplaced {
        unplaced.entry(&replica.service).or_default().push(replica);
    }
    for (service, replicas) in unplaced {
        let _ = writeln!(text, "{} {}", style("✗").red(), style(unschedulable_summary(service, &replicas)).red());
        for reason in &replicas[0].reasons {
            let _ = writeln!(text, "    {} excludes {}: {}", reason.rule, count(reason.nodes, "node"), reason.fix);
        }
    }
    if text.is_empty() {
        text.push_str("No changes: the file is already applied.\n");
    }
    for (service, warning) in report.warnings.iter().flat_map(|(service, all)| std::iter::repeat(service).zip(all)) {
        let _ = writeln!(text, "{} {service}: {warning}", style("!").yellow());
    }
    for planned in &report.scaled {
        let _ = writeln!(text, "{} {}", style("=").cyan(), planned_scale(planned));
    }
    text
}

/// Returns the old and the new value of each field, a field a line.
fn fields(fields: &[FieldChange]) -> String {
    /// The maximum width of the name column.
    const MAX_NAME_WIDTH: usize = 32;
    let width = fields.iter().map(|field| field.field.chars().count()).filter(|width| *width <= MAX_NAME_WIDTH).max();
    let mut text = String::new();
    for FieldChange { field, old, new, lines } in fields {
        let name = format!("{:<width$}", one_line(field.clone()), width = width.unwrap_or(0));
        let value = |value: &String| one_line(value.clone());
        let _ = match (old.as_ref().map(value), new.as_ref().map(value)) {
            (Some(old), Some(new)) => {
                writeln!(text, "    {name}  {} {} {}", style(old).red(), style("→").dim(), style(new).green())
            }
            (None, Some(new)) => writeln!(text, "  {} {name}  {}", style("+").green(), style(new).green()),
            (Some(old), None) => writeln!(text, "  {} {name}  {}", style("-").red(), style(old).red()),
            (None, None) => writeln!(text, "    {name}"),
        };
        for line in lines {
            let is_new = line.starts_with('+');
            let line = style(one_line(line.clone()));
            let _ = writeln!(text, "      {}", if is_new { line.green() } else { line.red() });
        }
    }
    text
}

/// States the number of unschedulable replicas.
pub(crate) fn unschedulable_count(replicas: usize) -> String {
    let verb = if replicas == 1 { "is" } else { "are" };
    format!("{} {verb} unschedulable", count(replicas as u64, "replica"))
}

fn unschedulable_summary(service: &ServiceName, replicas: &[&UnplacedReplica]) -> String {
    match replicas {
        [only] => format!("{service}/{} is unschedulable", only.index),
        [first, .., last] => {
            format!("{} replicas of {service} are unschedulable ({} to {})", replicas.len(), first.index, last.index)
        }
        [] => String::new(),
    }
}

fn reason(change: &PlannedChange) -> String {
    if change.reason.is_empty() { String::new() } else { format!("  {}", style(&change.reason).dim()) }
}

fn sign(action: ChangeAction) -> String {
    match action {
        ChangeAction::Create | ChangeAction::Place => style("+").green().to_string(),
        ChangeAction::Delete | ChangeAction::Remove => style("-").red().to_string(),
        ChangeAction::Orphan => style("!").yellow().to_string(),
        _ => style("~").yellow().to_string(),
    }
}
