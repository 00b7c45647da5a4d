use icefield_api::{Condition, ConditionKind, Severity};
use icefield_command::paint::style;

use crate::render::time;

/// The maximum number of conditions that are listed. `--json` has all.
const MAX_LINES: usize = 20;

/// Renders the conditions with their remediation hints.
pub(crate) fn conditions(conditions: &[Condition]) -> String {
    let line = |condition: &Condition| {
        let mark = match condition.severity {
            Severity::Page => style("!").red(),
            Severity::Ticket => style("!").yellow(),
        };
        let since = condition.since.map(|since| format!(" (since {})", time(since, "%Y-%m-%d %H:%M")));
        format!("{mark} {condition}{}\n", since.unwrap_or_default())
    };
    let mut lines: String = conditions.iter().take(MAX_LINES).map(line).collect();
    if conditions.len() > MAX_LINES {
        lines += &format!("! and {} more; --json lists all\n", conditions.len() - MAX_LINES);
    }
    lines
}

/// Returns the condition of this kind that is about a machine: `object` is `node` or `server`.
pub(super) fn find<'a>(all: &'a [Condition], kind: ConditionKind, object: &str, name: &str) -> Option<&'a Condition> {
    all.iter().find(|condition| condition.kind == kind && condition.is_about(object, name))
}

/// Returns the kinds of a machine's conditions, for a table whose other columns do not show them.
pub(super) fn notes(all: &[Condition], object: &str, name: &str) -> Vec<String> {
    use ConditionKind::{DiskPressure, LogSinkFailing, NodeLost, ServerLost};
    let own = all.iter().filter(|condition| condition.is_about(object, name)).map(|condition| condition.kind);
    let not_shown = own.filter(|kind| !matches!(kind, DiskPressure | LogSinkFailing | NodeLost | ServerLost));
    not_shown.map(|kind| kind.to_string()).collect()
}
