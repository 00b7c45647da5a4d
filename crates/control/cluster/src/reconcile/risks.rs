//! Steers replicas away from nodes at risk of failure.

use icefield_api::RiskLevel;
use icefield_placement::{Change, ChangeKind};
use icefield_spec::{Millis, Name, Prefer};

use super::controllers::Pass;
use super::incremental_planner::IncrementalPlanner;
use super::safe_moves::MoveKind;
use crate::Command;
use crate::state::{EventDetails, EventRecord, PlacementEvent};

/// The label under which the placement engine knows the risk of a node.
pub(super) const RISK_LABEL: &str = "risk-of-failing";
/// The minimum interval between steps.
const MOVE_INTERVAL: Millis = Millis::new(5_000);

/// Returns the preferences that penalize at-risk nodes for every replica. Spread constraints still outweigh them.
pub(super) fn costs() -> [Prefer; 2] {
    [(RiskLevel::Raised, -30), (RiskLevel::High, -100)].map(|(level, weight)| Prefer {
        label: RISK_LABEL.into(),
        value: level.to_string(),
        weight,
    })
}

/// Returns the command that takes the next replicas off nodes with a high risk, by the rules of a rollout.
///
/// Replicas go only to nodes without a risk. Singletons stay, because a move interrupts them for certain.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, now, .. } = *pass;
    let has_replicas = |node: &Name| state.placed.on_node(node.as_str()).next().is_some();
    let is_left = |node: &&Name| state.avoided_risk_level(node) == Some(RiskLevel::High) && has_replicas(node);
    let nodes: Vec<&Name> = state.risks.keys().filter(is_left).collect();
    let has_left = |event: &EventRecord| matches!(&event.details, EventDetails::Placement { event: PlacementEvent::Moved { from, .. }, .. } if state.risks.contains_key(from));
    let mut recent = state.events.iter().rev().take_while(|event| event.at <= now && now - event.at < MOVE_INTERVAL);
    if nodes.is_empty() || recent.any(has_left) {
        return None;
    }
    let with_reason = |change: Change| {
        let ChangeKind::Move { from, to } = &change.kind else { return None };
        let risk = state.risks.get(from).filter(|risk| risk.level == RiskLevel::High)?;
        let reason = format!("{from} has a {risk}");
        (state.avoided_risk_level(&to.node).is_none() && !state.is_singleton(&change.replica))
            .then_some(Change { reason, ..change })
    };
    let plan = |planner: &mut IncrementalPlanner| {
        planner.plan_without_nodes(state, &nodes).into_iter().filter_map(with_reason).collect()
    };
    pass.move_replicas(MoveKind::Risk, (), plan).ok()
}
