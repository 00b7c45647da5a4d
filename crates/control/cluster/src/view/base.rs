use icefield_api::{
    BaseHistory, BaseStatus, NodeHistory, RolloutAction, RolloutPhase, RolloutState, RolloutStatus, SCHEMA,
};
use icefield_spec::Name;

use crate::State;
use crate::observe::Observations;
use crate::reconcile::{BaseView, NodeProgress, base_views, base_waits_for};
use crate::state::{BaseRecord, BaseStep};

/// Returns the status of every base that has a system, by name.
pub(super) fn bases(state: &State, seen: &Observations) -> Vec<BaseStatus> {
    base_views(state, seen, seen.since()).iter().map(status).collect()
}

/// Returns how many nodes of the base `name` run its system, and how its rollout goes; `None` if there is no such base.
pub fn base_status(state: &State, seen: &Observations, name: &Name) -> Option<BaseStatus> {
    bases(state, seen).into_iter().find(|base| base.name == *name)
}

/// Returns the step for a user's `action` on the base `name`. A retry is for drifted nodes if there are any, which only the leader sees.
pub fn base_step(state: &State, seen: &Observations, name: &Name, action: RolloutAction) -> BaseStep {
    let views = base_views(state, seen, seen.since());
    let done = views.iter().find(|view| view.name == name && view.record.rollout.state == RolloutState::Done);
    match done.map(BaseView::drifted) {
        Some(nodes) if action == RolloutAction::Retry && !nodes.is_empty() => BaseStep::Reclaim { nodes },
        _ => BaseStep::RolloutAction { action },
    }
}

fn status(view: &BaseView<'_>) -> BaseStatus {
    let BaseView { name, record, .. } = *view;
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    BaseStatus {
        name: name.clone(),
        system: record.target.clone(),
        desired: number(view.switchable_count()),
        updated: number(view.count(NodeProgress::Updated)),
        unsupported: number(view.count(NodeProgress::Unsupported)),
        pending: number(view.pending()),
        held: number(view.skipped_nodes().count()),
        rollout: rollout(view, record),
    }
}

fn rollout(view: &BaseView<'_>, record: &BaseRecord) -> RolloutStatus {
    let rollout = &record.rollout;
    let unable = view.count(NodeProgress::Unsupported);
    let held = view.skipped_nodes().count();
    let message = match rollout.state {
        RolloutState::Progressing => base_waits_for(view).unwrap_or_default(),
        RolloutState::Done if unable > 0 => {
            format!("{unable} of its nodes cannot switch systems, because their agents lack --system-profile")
        }
        RolloutState::Done if held > 0 => {
            let first: Vec<String> =
                view.skipped_nodes().take(3).map(|(node, reason)| format!("{node} {reason}")).collect();
            let mut message = format!("{held} of its nodes remain on another system: {}", first.join(", "));
            if held > view.count(NodeProgress::Lost) {
                message += &format!("; `icefield rollout retry base/{}` switches them", view.name);
            }
            message
        }
        RolloutState::Done if view.switchable_count() == 0 && view.pending() > 0 => {
            "none of its nodes has joined".into()
        }
        _ => rollout.message.clone(),
    };
    let is_waiting = view.blocking_base().is_some()
        && view.count(NodeProgress::InProgress) == 0
        && rollout.paused.is_none()
        && rollout.phase != RolloutPhase::Held;
    RolloutStatus {
        from: rollout.from,
        to: rollout.to,
        state: rollout.state,
        message,
        phase: rollout.is_in_progress().then_some(if is_waiting { RolloutPhase::Waiting } else { rollout.phase }),
        restarted: None,
        awaits_promotion: rollout.is_in_progress()
            && rollout.phase == RolloutPhase::Held
            && view.update.needs_promotion(),
        queued_restarts: Vec::new(),
        paused: rollout.paused.is_some(),
        since: rollout.paused.or(rollout.ended).unwrap_or(rollout.stepped),
        started: rollout.started,
    }
}

/// Returns the last rollouts of `base`, newest first; `None` if there is no such base.
pub fn base_history(state: &State, base: &Name) -> Option<BaseHistory> {
    let record = state.bases.get(base)?;
    let now = std::iter::once(record.rollout.entry(None));
    let rollouts = now.chain(record.past.iter().rev().cloned()).collect();
    Some(BaseHistory { schema: SCHEMA, base: base.clone(), systems: record.systems.clone(), rollouts, stale: None })
}

/// Returns the systems that `node` was told to run, newest first; `None` if there is no such node.
pub fn node_history(state: &State, node: &Name) -> Option<NodeHistory> {
    if !state.nodes.contains_key(node) && !state.declares(node.as_str()) {
        return None;
    }
    let entries = state.systems.get(node).into_iter().flatten().rev().cloned().collect();
    Some(NodeHistory { schema: SCHEMA, node: node.clone(), entries, stale: None })
}
