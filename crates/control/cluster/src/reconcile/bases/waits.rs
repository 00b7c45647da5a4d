use icefield_api::{RolloutPhase, SystemState};
use icefield_spec::{Strategy, Wait};

use super::view::{BaseView, NodeProgress};

/// Describes what blocks a base rollout in progress.
pub(crate) fn base_waits_for(view: &BaseView<'_>) -> Option<String> {
    let name = view.name;
    let rollout = &view.record.rollout;
    if rollout.paused.is_some() {
        return Some(format!("paused; `icefield rollout resume base/{name}` continues it"));
    }
    if rollout.phase == RolloutPhase::Held {
        return Some(match view.update.kind {
            Strategy::Canary { wait: Wait::Hold(time), .. } => {
                format!("canaries are healthy; continuing after {time}")
            }
            _ => format!("canaries are healthy; `icefield rollout promote base/{name}` continues it"),
        });
    }
    if view.members.is_empty() {
        return Some("waiting for a node to join".into());
    }
    if let Some(member) = view.members.iter().find(|member| member.progress == NodeProgress::InProgress) {
        let node = member.node;
        // Its last report is stale, and a switch that has cut the network takes minutes to end.
        if view.is_unreachable(node) {
            let deadline = view.readiness_deadline();
            return Some(format!(
                "waiting for {node}, which is unreachable; it has {deadline} to confirm or roll back"
            ));
        }
        let left = view.state.placed.on_node(node.as_str()).count();
        return Some(match member.report {
            Some(report) if report.state == SystemState::NeedsReboot && left > 0 => {
                format!("waiting for {node} to drain before its reboot: {left} left")
            }
            Some(report) if report.state == SystemState::Active => match view.unhealthy_replica(member) {
                Some(replica) => {
                    format!("waiting for {replica} on {node} to stay healthy for {}", view.update.healthy_for)
                }
                None => format!("waiting for {node}"),
            },
            Some(report) if report.message.is_empty() => format!("waiting for {node} ({})", report.state),
            Some(report) => format!("waiting for {node} ({}: {})", report.state, report.message),
            None => format!("waiting for {node} to apply the new system"),
        });
    }
    if let Some(other) = view.blocking_base() {
        return Some(format!("waiting for base {other}, which changed in the same apply"));
    }
    if let Some(node) = view.fleet.moving.keys().next() {
        return Some(format!("waiting for {node} to finish its switch"));
    }
    let mut old = view.members.iter().filter(|member| member.progress == NodeProgress::Old);
    if let Some(member) = old.find(|member| !view.keeps_quorum(member.node, &[])) {
        return Some(format!("waiting for more servers: without {}, quorum would be lost", member.node));
    }
    if let Some(member) =
        view.members.iter().find(|member| member.progress == NodeProgress::Old && view.is_starting_replica(member))
    {
        return Some(format!("waiting for the rollout of a service on {}", member.node));
    }
    if !view.seen.health().held.is_empty() {
        return Some("waiting for the partitioned nodes to reconnect or be declared lost".into());
    }
    let unknown = view.members.iter().find(|member| member.progress == NodeProgress::Unknown)?;
    Some(format!("waiting for a heartbeat from {}", unknown.node))
}
