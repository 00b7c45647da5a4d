use std::collections::BTreeMap;

use icefield_api::{Condition, ConditionKind, LogSinkFailure, NodeProblemKind, NodeState, NodeStatus, SystemState};
use icefield_command::paint::style;

use crate::render::{Table, amount, conditions, count};

/// Returns the message of one node about its limits if no node enforces them. This is usual for `icefield dev` without root.
fn unenforced_limits_warning(nodes: &[NodeStatus]) -> Option<&str> {
    let mut common = None;
    for node in nodes {
        match node.problems.iter().find(|problem| problem.kind == NodeProblemKind::LimitsUnenforced) {
            Some(problem) => common = Some(problem.detail.as_str()),
            // Such a node may not have said anything yet.
            None if matches!(node.state, NodeState::Joining | NodeState::Lost) => {}
            None => return None,
        }
    }
    common
}

/// Describes a node's problem with a log sink.
fn log_sink(problem: &LogSinkFailure) -> Vec<String> {
    let LogSinkFailure { sink, failure, refused, refusal, lost } = problem;
    let mut notes = Vec::new();
    notes.extend(failure.iter().map(|reason| format!("log sink {sink} is failing: {reason}")));
    if *refused > 0 {
        let reason = refusal.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        notes.push(format!("log sink {sink} rejected {}{reason}", count(*refused, "line")));
    }
    if lost.get() > 0 {
        notes.push(format!("log sink {sink} was unavailable for too long: dropped {} of logs", amount(*lost)));
    }
    notes
}

/// Returns a summary of a node: its conditions, its own messages, the progress of its NixOS system, and its drift. Messages about limits
/// are omitted if they are `shown_elsewhere`, for all nodes together.
fn note(node: &NodeStatus, all: &[Condition], shown_elsewhere: bool) -> String {
    let mut parts = conditions::notes(all, "node", node.name.as_str());
    let limits =
        node.problems.iter().filter(|problem| problem.kind == NodeProblemKind::LimitsUnenforced && !shown_elsewhere);
    parts.extend(limits.map(|problem| problem.detail.to_string()).chain(node.message.clone()));
    parts.extend(node.risk.map(|risk| risk.to_string()));
    parts.extend(node.log_sinks.iter().flat_map(log_sink));
    if let Some(system) = &node.system {
        let state = system.state;
        if let Some(path) = system.system.as_ref()
            && !matches!(state, SystemState::Active | SystemState::Idle)
        {
            let because = if system.message.is_empty() { String::new() } else { format!(" ({})", system.message) };
            parts.push(format!("{}: {state}{because}", path.short()));
        }
        parts.extend(system.drift.iter().map(|drift| format!("drift: {drift}")));
    }
    parts.join("; ")
}

/// Returns [`nodes`], followed by the software of those that have reported it. Equal nodes share a line.
pub(crate) fn node_list(list: &[NodeStatus], all: &[Condition]) -> String {
    const MAX_NAMES: usize = 5;
    let mut groups = BTreeMap::<[String; 3], Vec<&str>>::new();
    for NodeStatus { name, info, .. } in list.iter().filter(|node| !node.info.is_empty()) {
        let tools = info.tools.iter().map(|tool| tool.as_str()).collect::<Vec<_>>().join(", ");
        groups.entry([info.version.to_string(), info.system.to_string(), tools]).or_default().push(name.as_str());
    }
    if groups.is_empty() {
        return nodes(list, all);
    }
    let mut table = Table::new(["NODES", "VERSION", "ARCHITECTURE", "TOOLS"]);
    for ([version, system, tools], names) in groups {
        let mut shown = names[..names.len().min(MAX_NAMES)].join(" ");
        if names.len() > MAX_NAMES {
            shown = format!("{shown} and {} more", names.len() - MAX_NAMES);
        }
        table.row([shown, version, system, tools]);
    }
    format!("{}\n{}", nodes(list, all), table.render())
}

/// Returns a line for each node, and one if none of them enforces limits.
pub(crate) fn nodes(nodes: &[NodeStatus], all: &[Condition]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let has_condition = all.iter().any(|condition| condition.kind == ConditionKind::LimitsUnenforced);
    let unenforced_limits_warning = unenforced_limits_warning(nodes).filter(|_| !has_condition);
    let mut table = Table::new(["NODE", "STATE", "REPLICAS", "CPU", "MEMORY", "ADDRESS", "LABELS", "NOTE"]);
    for node in nodes {
        let full = conditions::find(all, ConditionKind::DiskPressure, "node", node.name.as_str());
        let state = match node.state {
            NodeState::Ready if full.is_some() => style("disk full").red().to_string(),
            NodeState::Ready => style(node.state).green().to_string(),
            NodeState::Lost => style(node.state).red().to_string(),
            _ => style(node.state).yellow().to_string(),
        };
        // The label `node` is the node's name, which has its own column.
        let labels = node.labels.iter().filter(|(label, _)| *label != "node");
        let labels: Vec<String> = labels.map(|(label, value)| format!("{label}={value}")).collect();
        table.row([
            node.name.to_string(),
            state,
            node.replicas.to_string(),
            format!("{} of {}", node.cpu_used, node.cpu),
            format!("{} of {}", amount(node.memory_used), amount(node.memory)),
            node.address.clone().unwrap_or_default(),
            labels.join(" "),
            note(node, all, has_condition || unenforced_limits_warning.is_some()),
        ]);
    }
    let limits =
        unenforced_limits_warning.map(|limits| format!("{} {limits}; see docs/install.md\n", style("!").yellow()));
    table.render() + &limits.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, state: &str, limits: Option<&str>) -> NodeStatus {
        let problems = Vec::from_iter(limits.map(|detail| json!({"kind": "limits-unenforced", "detail": detail})));
        let node = json!({
            "name": name, "state": state, "labels": {}, "address": "10.0.0.1", "cpu": "4", "cpu_used": "0", "memory": "1GiB",
            "memory_used": "0", "replicas": 0, "generation": 0, "problems": problems,
        });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn unenforced_limits_are_reported_once() {
        let limits = "memory and CPU limits are not enforced: cannot make /sys/fs/cgroup/x, there is no cpu controller";
        let shown = |all: &[NodeStatus]| console::strip_ansi_codes(&nodes(all, &[])).into_owned();
        let same =
            shown(&[node("a", "ready", Some(limits)), node("b", "ready", Some(limits)), node("c", "joining", None)]);
        assert_eq!(same.matches("not enforced").count(), 1, "{same}");
        assert!(same.ends_with(&format!("! {limits}; see docs/install.md\n")), "{same}");
        // If only some nodes have no limits, each says why.
        let some = shown(&[node("a", "ready", Some(limits)), node("b", "ready", None)]);
        assert!(some.contains("cannot make /sys/fs/cgroup/x") && !some.contains("install.md"), "{some}");
    }
}
