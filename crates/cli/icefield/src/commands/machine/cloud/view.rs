//! Renders a survey as text or JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use icefield_infra::{MachineAddress, Role};
use icefield_provision::terraform::{Action, Change};
use icefield_spec::Name;
use serde_json::{Value, json};

use super::Project;
use super::clusters::{MemberState, MemberStates};
use super::survey::{Survey, machine_names};
use crate::paint::style;
use crate::render::count;

/// Formats machine names, collapsing consecutive ones into ranges: `web-1 to web-40, web-43`.
pub(super) fn names<'a>(nodes: impl IntoIterator<Item = &'a Name>) -> String {
    const MAX_SHOWN: usize = 8;
    let split = |node: &'a Name| node.as_str().rsplit_once('-').and_then(|(pool, at)| Some((pool, at.parse().ok()?)));
    let mut runs: Vec<(&str, u32, u32)> = Vec::new();
    for (pool, number) in nodes.into_iter().filter_map(split).collect::<BTreeSet<(&str, u32)>>() {
        match runs.last_mut() {
            Some((same, _, last)) if *same == pool && *last + 1 == number => *last = number,
            _ => runs.push((pool, number, number)),
        }
    }
    let run = |(pool, first, last): &(&str, u32, u32)| match last - first {
        0 => format!("{pool}-{first}"),
        1 => format!("{pool}-{first}, {pool}-{last}"),
        _ => format!("{pool}-{first} to {pool}-{last}"),
    };
    let rest: u32 = runs.iter().skip(MAX_SHOWN).map(|(_, first, last)| last - first + 1).sum();
    let shown = runs.iter().take(MAX_SHOWN).map(run).chain((rest > 0).then(|| format!("and {rest} more")));
    shown.collect::<Vec<_>>().join(", ")
}

/// Returns the machines that are kept but are not members of their cluster.
fn strays<'a>(survey: &'a Survey, member_states: &MemberStates) -> Vec<&'a Name> {
    let staying = survey.machines().filter(|(_, change)| matches!(change.action, Action::Keep | Action::Update));
    staying
        .map(|(machine, _)| &machine.node)
        .filter(|node| member_states.get(*node) == Some(&MemberState::Absent))
        .collect()
}

pub(super) fn text(project: &Project<'_>, survey: &Survey, member_states: &MemberStates) -> String {
    let mut text = String::new();
    let mut resources: BTreeMap<(Action, String, &[String]), u64> = BTreeMap::new();
    let mut machines: BTreeMap<(Action, &Name, &[String]), Vec<&MachineAddress>> = BTreeMap::new();
    for change in survey.changes() {
        match &change.machine {
            Some(machine) if machine.is_machine => {
                machines.entry((change.action, &machine.pool, &change.arguments)).or_default().push(machine);
            }
            _ => *resources.entry((change.action, declared_name(change), &change.arguments)).or_default() += 1,
        }
    }
    for ((action, name, arguments), number) in resources {
        let times = if number > 1 { format!(" × {number}") } else { String::new() };
        let _ = writeln!(text, "{} {name}{times}{}", sign(action), effect(action, arguments));
    }
    for ((action, pool, arguments), all) in machines {
        let kind = if action == Action::Create { project.file.infrastructure.pools.get(pool) } else { None };
        let kind = kind.map(|pool| format!(" of {}", pool.machine.kind())).unwrap_or_default();
        let serves = |machine: &&MachineAddress| member_states.get(&machine.node) != Some(&MemberState::Absent);
        let care = match all[0].role {
            _ if !action.destroys() => "",
            Role::ControlPlane => "; all Kubernetes data is lost",
            _ if all.iter().any(serves) => "; drained first",
            _ => "",
        };
        let which = names(all.iter().map(|machine| &machine.node));
        let number = count(all.len() as u64, "machine");
        let _ = writeln!(text, "{} {which}: {number}{kind}{}{care}", sign(action), effect(action, arguments));
    }
    if !survey.deferred.is_empty() {
        let later: Vec<Name> = survey.deferred.iter().flat_map(machine_names).map(|(_, node)| node).collect();
        let _ = writeln!(text, "… {}: planned once the resources that they refer to exist", names(&later));
    }
    if !survey.has_changes() {
        text.push_str("no changes\n");
    }
    if let all @ [first, ..] = &strays(survey, member_states)[..] {
        let which = names(all.iter().copied());
        let _ = writeln!(
            text,
            "{} billed, but not in any cluster: {which}; recreate one with --replace {first}",
            style("!").yellow()
        );
    }
    let existing =
        survey.machines().filter(|(_, change)| change.action != Action::Create).map(|(machine, _)| &machine.node);
    let unknown = names(existing.filter(|node| member_states.get(*node) == Some(&MemberState::Unknown)));
    if !unknown.is_empty() {
        let _ = writeln!(text, "{} billed, but their Kubernetes cluster is unreachable: {unknown}", style("!").yellow());
    }
    if project.file.infrastructure.backend.is_none() && survey.has_changes() {
        let _ = writeln!(text, "the state is in {}", project.directory.display());
    }
    text
}

/// Returns the name of a resource as the file has it, without the group and the machine.
fn declared_name(change: &Change) -> String {
    let Some((resource, _)) = change.address.split_once('[') else { return change.address.clone() };
    resource.rsplit_once('_').map_or(resource, |(name, _)| name).replacen(".each_", ".", 1)
}

fn sign(action: Action) -> String {
    match action {
        Action::Create => style("+").green().to_string(),
        Action::Keep | Action::Update => style("~").yellow().to_string(),
        Action::Replace => style("±").red().to_string(),
        Action::Destroy => style("-").red().to_string(),
    }
}

fn effect(action: Action, arguments: &[String]) -> String {
    let word = match action {
        Action::Keep | Action::Create => return String::new(),
        Action::Update => "changed",
        Action::Replace => "replaced",
        Action::Destroy => "destroyed",
    };
    if arguments.is_empty() { format!(", {word}") } else { format!(", {word} ({})", arguments.join(", ")) }
}

pub(super) fn json(survey: &Survey, member_states: &MemberStates) -> Value {
    let change = |change: &Change| {
        let machine = change.machine.as_ref().filter(|machine| machine.is_machine).map(|machine| &machine.node);
        json!({"address": change.address, "action": change.action, "arguments": change.arguments, "machine": machine})
    };
    json!({
        "schema": 1,
        "changes": survey.changes().map(change).collect::<Value>(),
        "deferred": survey.deferred.iter().map(|state| state.name.as_str()).collect::<Value>(),
        "not_joined": strays(survey, member_states),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_machines_are_shown_as_a_range() {
        let all = ["web-10", "web-9", "web-8", "db-a-1", "db-a-2", "web-12"].map(|name| name.parse().unwrap());
        assert_eq!(names(&all), "db-a-1, db-a-2, web-8 to web-10, web-12");
    }
}
