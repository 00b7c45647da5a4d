use icefield_api::{RolloutPhase, SystemState};
use icefield_spec::{Strategy, Wait};

use super::view::{BaseView, NodeProgress};

/// Says what the rollout of a base that is under way waits for.
pub(crate) fn base_waits_for(view: &BaseView<'_>) -> Option<String> {
    let name = view.name;
    let rollout = &view.record.rollout;
    if rollout.paused.is_some() {
        return Some(format!("paused; `icefield rollout resume base/{name}` continues it"));
    }
    if rollout.phase == RolloutPhase::Held {
        return Some(match view.update.kind {
            Strategy::Canary { wait: Wait::Hold(time), .. } => {
                format!("the trial succeeded; goes on after {time}")
            }
            _ => format!("the trial succeeded; `icefield rollout promote base/{name}` continues it"),
        });
    }
    if view.members.is_empty() {
        return Some("waits for a node to join".into());
    }
    if let Some(member) = view.members.iter().find(|member| member.progress == NodeProgress::InProgress) {
        let node = member.node;
        let left = view.state.placed.on_node(node.as_str()).count();
        return Some(match member.report {
            Some(report) if report.state == SystemState::NeedsReboot && left > 0 => {
                format!("waits for {node} to be drained for its reboot: {left} left")
            }
            Some(report) if report.state == SystemState::Active => match view.unhealthy_replica(member) {
                Some(replica) => {
                    format!("waits for {replica} on {node} to have been healthy for {}", view.update.healthy_for)
                }
                None => format!("waits for {node}"),
            },
            Some(report) if report.message.is_empty() => format!("waits for {node} ({})", report.state),
            Some(report) => format!("waits for {node} ({}: {})", report.state, report.message),
            None => format!("waits for {node} to take it up"),
        });
    }
    if let Some(other) = view.stopped_by() {
        return Some(format!("waits for base {other}, which was changed together with it"));
    }
    if let Some(node) = view.fleet.moving.keys().next() {
        return Some(format!("waits for {node} to finish its switch"));
    }
    let mut old = view.members.iter().filter(|member| member.progress == NodeProgress::Old);
    if let Some(member) = old.find(|member| !view.keeps_quorum(member.node, &[])) {
        return Some(format!("waits for more servers: without {}, they would lose their quorum", member.node));
    }
    if !view.seen.health().held.is_empty() {
        return Some("waits for the nodes that went silent together to answer or to be declared lost".into());
    }
    let unknown = view.members.iter().find(|member| member.progress == NodeProgress::Unknown)?;
    Some(format!("waits to hear of {}", unknown.node))
}
