use std::collections::BTreeMap;

use icefield_api::{DrainOutcome, DrainedReplica, ReplicaMove};
use icefield_placement::{Change, ChangeKind, Engine, Host, ReplicaId, Schedulability};
use icefield_spec::{Name, Timestamp};

use super::budget::DisruptionBudget;
use super::desired_replicas::DesiredReplicas;
use super::displaced::fitting;
use super::drain::{pin_reason, pinned_on, take_pinned};
use super::host::{UnjoinedNodes, host};
use super::placing::engine;
use super::safe_moves::SafeMoves;
use super::standbys::can_switch_over;
use crate::State;
use crate::observe::Observations;

/// Returns the outcome of a drain for each replica on `node`, and the moves on other nodes that free capacity for them.
///
/// The preview follows the rules of [`super::drain`]. The targets can change until the replicas move.
pub(crate) fn preview_drain(
    state: &State,
    seen: &Observations,
    node: &Name,
    now: Timestamp,
) -> (Vec<DrainedReplica>, Vec<ReplicaMove>) {
    let declared = state.spec.as_deref().and_then(|spec| spec.fleet_node(node.as_str()));
    let Some(host) = declared.and_then(|declared| host(state, &declared, UnjoinedNodes::Absent)) else {
        return (Vec::new(), Vec::new());
    };
    let mut engine = engine(state, UnjoinedNodes::Absent);
    let changes = leave(&mut engine, state, host);
    let wanted = DesiredReplicas::new(state);
    let possible = SafeMoves::new(state, seen, &wanted, &changes, now);
    let mut budget = DisruptionBudget::new(state, seen, &wanted, now);
    let waits = pinned_on(state, node).into_iter().filter_map(|group| {
        let wait = take_pinned(state, &mut budget, &group).err()?;
        Some((group.first()?.service.clone(), wait))
    });
    let pinned_waits: BTreeMap<_, _> = waits.collect();
    let mut goals = BTreeMap::new();
    let mut others = Vec::new();
    for Change { replica, kind, .. } in changes {
        match kind {
            ChangeKind::Move { from, to } if from == *node => {
                goals.insert(replica, to.node);
            }
            ChangeKind::Move { from, to } => others.push(ReplicaMove { replica, from, to: to.node }),
            _ => {}
        }
    }
    let mut outcome = |replica: &ReplicaId| {
        let standby = state.volume_owners(replica).iter().find_map(|owner| state.standby_of(owner));
        if let Some((_, standby)) = standby.filter(|(id, standby)| can_switch_over(state, seen, *id, standby, now)) {
            let waits_for = pinned_waits.get(&replica.service).cloned();
            return DrainOutcome::Moves { to: standby.node.clone(), stops_first: true, waits_for };
        }
        if let Some(because) = pin_reason(state, replica) {
            return DrainOutcome::Stops { reason: because, waits_for: pinned_waits.get(&replica.service).cloned() };
        }
        let is_service = state.spec.as_deref().is_some_and(|spec| spec.services.contains_key(&replica.service));
        if !is_service {
            return DrainOutcome::Completes;
        }
        match goals.remove(replica) {
            Some(to) => {
                let waits_for = (!possible.has(replica)).then(|| budget.obstacle(replica));
                DrainOutcome::Moves { to, stops_first: state.is_singleton(replica), waits_for }
            }
            None => {
                let explained = engine.explain(replica);
                DrainOutcome::Stays { obstacles: explained.map(|explained| explained.excluded).unwrap_or_default() }
            }
        }
    };
    let on_it = state.placed.on_node(node.as_str()).map(|(replica, _)| replica);
    let replicas =
        on_it.map(|replica| DrainedReplica { replica: replica.clone(), outcome: outcome(replica) }).collect();
    (replicas, others)
}

/// Moves all replicas that can leave `host` away in `engine`, and returns the moves.
fn leave(engine: &mut Engine, state: &State, host: Host) -> Vec<Change> {
    engine.set_host(Host { schedulability: Schedulability::Evicting, ..host.clone() });
    let is_move = |change: &Change| matches!(change.kind, ChangeKind::Move { .. });
    let moves: Vec<Change> = engine.solve().changes.into_iter().filter(is_move).collect();
    engine.set_host(Host { schedulability: Schedulability::Draining, ..host });
    let placement = state.placed.placement();
    let moves = match fitting(engine, placement, &moves) {
        Ok(moves) => moves,
        // Other replicas are being placed at the moment, so the further changes say nothing about these moves.
        Err(_) if fitting(engine, placement, &[]).is_err() => moves,
        Err(_) => {
            let mut fit = Vec::new();
            for change in moves {
                fit.push(change);
                match fitting(engine, placement, &fit) {
                    Ok(changes) => fit = changes,
                    Err(_) => {
                        fit.pop();
                    }
                }
            }
            fit
        }
    };
    engine.accept(&moves);
    moves
}
