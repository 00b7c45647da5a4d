//! Renders an infrastructure plan as text or JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use icefield_command::paint::style;
use icefield_fleet::cloud::{MemberState, MemberStates, PlanSet, Project, machine_names, names};
use icefield_infra::{MachineAddress, Role};
use icefield_provision::terraform::{Action, Change};
use icefield_spec::Name;
use serde_json::{Value, json};

use crate::render::count;

/// Returns the machines that are kept but are not members of their cluster.
fn unjoined_machines<'a>(survey: &'a PlanSet, member_states: &MemberStates) -> Vec<&'a Name> {
    let staying = survey.machines().filter(|(_, change)| matches!(change.action, Action::Keep | Action::Update));
    staying
        .map(|(machine, _)| &machine.node)
        .filter(|node| member_states.get(*node) == Some(&MemberState::Absent))
        .collect()
}

pub(super) fn text(project: &Project<'_>, survey: &PlanSet, member_states: &MemberStates) -> String {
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
        let kind = if action == Action::Create { project.infrastructure.pools.get(pool) } else { None };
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
    if let all @ [first, ..] = &unjoined_machines(survey, member_states)[..] {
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
        let _ =
            writeln!(text, "{} billed, but their Kubernetes cluster is unreachable: {unknown}", style("!").yellow());
    }
    if project.infrastructure.backend.is_none() && survey.has_changes() {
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

pub(super) fn json(survey: &PlanSet, member_states: &MemberStates) -> Value {
    let change = |change: &Change| {
        let machine = change.machine.as_ref().filter(|machine| machine.is_machine).map(|machine| &machine.node);
        json!({"address": change.address, "action": change.action, "arguments": change.arguments, "machine": machine})
    };
    json!({
        "schema": 1,
        "changes": survey.changes().map(change).collect::<Value>(),
        "deferred": survey.deferred.iter().map(|state| state.name.as_str()).collect::<Value>(),
        "not_joined": unjoined_machines(survey, member_states),
    })
}
