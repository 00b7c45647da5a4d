use icefield_api::{Event, EventKind, History, HistoryEntry, Release};
use icefield_command::paint::{one_line, style};
use icefield_spec::Timestamp;

use super::time;
use crate::render::Table;

/// Returns an event as a line, with the user who asked for it. `width` is that of the subject's column; `dated` adds the date to the time.
pub(crate) fn event(event: &Event, width: usize, dated: bool) -> String {
    let subject = match event.kind {
        EventKind::Apply | EventKind::Rollout | EventKind::Job => style(&event.subject).cyan(),
        EventKind::Placement | EventKind::Scale => style(&event.subject).blue(),
        EventKind::Replica => style(&event.subject).yellow(),
        EventKind::Node | EventKind::Leader | EventKind::Trust | EventKind::Secret => style(&event.subject).magenta(),
        EventKind::Objective | EventKind::Alert | EventKind::Mesh => style(&event.subject).red(),
        EventKind::Note => style(&event.subject).bold(),
    };
    // In a cluster without TLS, everybody is `local`.
    let by = event.by.as_deref().filter(|by| *by != "local");
    let by = by.map_or_else(String::new, |by| format!("  {}", style(format!("({by})")).dim()));
    let error = event.error.map_or_else(String::new, |error| format!("  {}", style(format!("(±{error})")).dim()));
    format!(
        "{}  {}  {}{}{error}",
        style(time(event.at, if dated { "%Y-%m-%d %H:%M:%S%.3f" } else { "%H:%M:%S%.3f" })).dim(),
        console::pad_str(&subject.to_string(), width, console::Alignment::Left, None),
        one_line(event.message.clone()),
        one_line(by)
    )
}

/// Renders the apply history.
pub(crate) fn history(history: &History, releases: &[Release]) -> String {
    let mut table = Table::new(["VERSION", "WHEN", "REVISION", "BY", "SERVICES"]);
    for entry in &history.entries {
        let when = time(entry.at, "%Y-%m-%d %H:%M:%S");
        let by = entry.by.as_deref().filter(|by| *by != "local").unwrap_or_default().to_owned();
        let release = releases.iter().find(|release| release.entry.version == entry.version);
        let commit =
            release.and_then(|release| release.commit.as_ref()).map(|commit| format!("commit {}", commit.short()));
        let withdrawn = release.filter(|release| release.withdrawn).map(|_| "withdrawn".to_owned());
        let origin: Vec<String> = commit.into_iter().chain(withdrawn).collect();
        let origin = if origin.is_empty() { String::new() } else { format!(" ({})", origin.join(", ")) };
        table.row([entry.version.to_string(), when, entry.revision.short(), by, changed_services(entry) + &origin]);
    }
    let kept: Vec<String> = history.kept.iter().map(ToString::to_string).collect();
    match kept.as_slice() {
        [] => table.render(),
        kept => format!("{}\navailable for apply --version: {}\n", table.render(), kept.join(", ")),
    }
}

/// Returns the services that a spec changed.
fn changed_services(entry: &HistoryEntry) -> String {
    let names: Vec<&str> = entry.changed.iter().map(|name| name.as_str()).collect();
    match (entry.scaled_to, entry.more_changed) {
        (Some(replicas), _) => format!("{} scaled to {replicas}", names.join(", ")),
        (None, 0) => names.join(", "),
        (None, more) => format!("{} and {more} more", names.join(", ")),
    }
}

/// Returns true if both timestamps fall on the same day in local time.
pub(crate) fn is_same_day(one: Timestamp, other: Timestamp) -> bool {
    time(one, "%F") == time(other, "%F")
}
