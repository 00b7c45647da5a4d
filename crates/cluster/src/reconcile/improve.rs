use icefield_api::{RebalanceProposal, SCHEMA};
use icefield_placement::{Change, Effort, Engine, Improvement};

use super::demands::Demands;
use super::desired_replicas::DesiredReplicas;
use super::fitting::fitting;
use super::host::UnjoinedNodes;
use super::placing::engine;
use crate::State;

/// The limits for the search for a better layout.
pub struct Search<'a> {
    /// The most replicas that may move. The default is a tenth of the placed replicas, and at least 10.
    pub moves: Option<u32>,
    /// The number of threads.
    pub threads: usize,
    /// Returns true when the search must stop.
    pub stop: &'a (dyn Fn() -> bool + Sync),
    /// Returns the part of the time that has passed, from 0 to 1.
    pub spent: &'a (dyn Fn() -> f64 + Sync),
}

/// Searches for a better layout.
///
/// # Errors
/// The state does not allow a rebalancing now; the text says why.
pub fn propose(state: &State, search: &Search<'_>) -> Result<RebalanceProposal, String> {
    if state.spec.is_none() {
        return Err("no spec has been applied yet, so there is nothing to lay out better".into());
    }
    if let Some((name, _)) = state.services.iter().find(|(_, record)| record.rollout.is_under_way()) {
        return Err(format!("a rollout of {name} is under way; try again when it is done"));
    }
    if let Some(rebalance) = &state.rebalance {
        let left = rebalance.left.len();
        let moves = rebalance.moves;
        return Err(format!(
            "a better layout is being carried out already: {left} of {moves} moves are left; let it end, or stop it \
             by `icefield rebalance --stop`"
        ));
    }
    let mut engine = engine(state, UnjoinedNodes::Absent);
    if !engine.solve().changes.is_empty() {
        return Err("replicas are being placed at the moment; try again in a second".into());
    }
    pin_singletons(&mut engine, state);
    let moves = search.moves.unwrap_or_else(|| default_moves(state));
    let effort = Effort {
        seed: state.version.get(),
        threads: search.threads,
        steps: None,
        moves: Some(usize::try_from(moves).unwrap_or(usize::MAX)),
        stop: search.stop,
        spent: Some(search.spent),
    };
    let Improvement { changes, before, after, .. } = engine.improve(&effort, &mut |_| {});
    let before = before.points();
    let after = after.points();
    Ok(RebalanceProposal { schema: SCHEMA, version: state.version, before, after, changes })
}

/// Keeps singletons where they are, because a singleton that moves is down for a while.
fn pin_singletons(engine: &mut Engine, state: &State) {
    let Some(spec) = state.spec.as_deref() else { return };
    let demands = Demands::of(spec);
    for (name, service) in spec.services.iter().filter(|(_, service)| service.unit.is_singleton()) {
        let Some(record) = state.services.get(name) else { continue };
        let placed = state.placed.placement().service(name.as_str());
        let mut wanted = DesiredReplicas::default();
        wanted.set(state, name, placed.map(|(index, assignment)| (index, assignment.node.clone())).collect());
        engine.set_service(name.clone(), demands.make(state, &wanted, name, service, record));
    }
}

/// Returns a tenth of the number of replicas, and at least ten.
fn default_moves(state: &State) -> u32 {
    u32::try_from(state.placed.placement().len() / 10).unwrap_or(u32::MAX).max(10)
}

/// Checks that the changes of a proposal still fit, and returns them with the ports that the replicas get.
pub fn check(state: &State, changes: &[Change]) -> Result<Vec<Change>, String> {
    fitting(&mut engine(state, UnjoinedNodes::Absent), state.placed.placement(), changes)
}
