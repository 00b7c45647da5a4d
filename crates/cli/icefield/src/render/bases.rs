use icefield_api::{BaseHistory, BaseStatus, NodeHistory, SystemState};
use icefield_command::paint::style;
use icefield_spec::{Revision, StorePath, Timestamp};

use crate::render::rollout::{phase, took};
use crate::render::rollout_state::rollout_state;
use crate::render::{Table, count, time};
use crate::system_changes::SystemChange;

/// Renders the table of NixOS bases.
pub(crate) fn bases(bases: &[BaseStatus]) -> String {
    if bases.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["BASE", "NODES", "SYSTEM", "ROLLOUT", "PHASE", "SINCE", "NOTE"]);
    for base in bases {
        let rollout = &base.rollout;
        table.row([
            base.name.to_string(),
            format!("{}/{}", base.updated, base.desired),
            base.system.short(),
            rollout_state(rollout.state).to_string(),
            phase(rollout).to_owned(),
            if rollout.since == Timestamp::EPOCH { String::new() } else { time(rollout.since, "%H:%M:%S") },
            rollout.message.clone(),
        ]);
    }
    table.render()
}

/// Returns a paragraph for each change of a system.
pub(crate) fn system_changes(changes: &[SystemChange]) -> String {
    let mut text = String::new();
    for SystemChange { base, nodes, from, to, packages, reboot, may_reboot } in changes {
        let reboot = match reboot.as_deref() {
            None => "may need a reboot: the systems cannot be compared here".into(),
            Some([]) => "no reboot".into(),
            Some(reasons) if !may_reboot => {
                format!("{} ({})", style("reboot it yourself afterwards").yellow(), reasons.join(", "))
            }
            Some(reasons) => format!("{} ({})", style("needs a reboot").yellow(), reasons.join(", ")),
        };
        text += &format!("\nbase {base}, {}: {} → {}, {reboot}\n", count(*nodes, "node"), from.short(), to.short());
        text.extend(packages.iter().map(|line| format!("  {line}\n")));
    }
    text
}

/// Renders a base's rollout history.
pub(crate) fn base_history(history: &BaseHistory) -> String {
    let mut table = Table::new(["STARTED", "DURATION", "FROM", "TO", "OUTCOME", "REASON"]);
    let short = |revision: &Revision| history.systems.get(revision).map_or_else(|| revision.short(), StorePath::short);
    for entry in &history.rollouts {
        table.row([
            time(entry.started, "%Y-%m-%d %H:%M:%S"),
            took(entry),
            entry.from.as_ref().map(short).unwrap_or_default(),
            short(&entry.to),
            rollout_state(entry.state).to_string(),
            entry.message.clone(),
        ]);
    }
    table.render()
}

/// Returns a line for each NixOS system deployed to a node.
pub(crate) fn node_history(history: &NodeHistory) -> String {
    if history.entries.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["WHEN", "GENERATION", "SYSTEM", "OUTCOME", "REASON"]);
    for entry in &history.entries {
        let outcome = match entry.outcome {
            SystemState::Active => style(entry.outcome).green(),
            _ => style(entry.outcome).red(),
        };
        table.row([
            time(entry.at, "%Y-%m-%d %H:%M:%S"),
            entry.generation.to_string(),
            entry.system.short(),
            outcome.to_string(),
            entry.message.clone(),
        ]);
    }
    table.render()
}
