mod external;

use std::collections::BTreeMap;

use icefield_api::{MeasuredInputs, RebalanceProposal, SCHEMA, SolverOutcome};
use icefield_placement::{Change, Cost, Effort, Engine, Improvement, Solver, SolverResult};
use icefield_spec::ServiceName;

pub use self::external::{LayoutError, export_problem, propose_layout};
use super::demands::Demands;
use super::desired_replicas::DesiredReplicas;
use super::displaced::{Displaced, fitting};
use super::forecasts::{Forecasts, Placeholders};
use super::host::UnjoinedNodes;
use super::placing::engine;
use crate::State;
use crate::state::Reservations;

/// The inputs and limits of the search for a better layout.
pub struct Search<'a> {
    /// The solvers, which run in parallel.
    pub solvers: &'a [&'a dyn Solver],
    /// The measured use and the expected load.
    pub forecasts: &'a Forecasts,
    /// The maximum number of replicas that may move. The default is a tenth of the placed replicas, and at least 10.
    pub moves: Option<u32>,
    /// The number of threads.
    pub threads: usize,
    /// Returns true when the search must stop.
    pub stop: &'a (dyn Fn() -> bool + Sync),
    /// Returns the fraction of the time budget that has elapsed, from 0 to 1.
    pub spent: &'a (dyn Fn() -> f64 + Sync),
}

/// The reason why a rebalance search cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SearchRejection {
    /// No spec has been applied.
    #[error("no spec has been applied yet, so there is nothing to rebalance")]
    NoSpec,
    /// This service has a rollout.
    #[error("a rollout of {0} is in progress; try again when it is done")]
    Rollout(ServiceName),
    /// An earlier rebalancing is not done.
    #[error(
        "a rebalance is already in progress: {left} of {moves} moves are left; wait for it, or stop it with `icefield cluster \
         rebalance --stop`"
    )]
    Rebalancing {
        /// The number of remaining moves.
        left: usize,
        /// The total number of moves.
        moves: u32,
    },
    /// The placement is about to change.
    #[error("replicas are being placed at the moment; try again in a second")]
    Placing,
    /// The problem's values overflow the solver's integer range.
    #[error("the placement costs overflow 64 bits; lower the weights in the spec")]
    Overflow,
}

/// Searches for a better layout, and for capacity for the expected replicas.
///
/// # Errors
/// The state does not allow a rebalance now.
pub fn propose(state: &State, search: &Search<'_>) -> Result<RebalanceProposal, SearchRejection> {
    ensure_settled(state)?;
    let state = &without_reservations(state);
    let proposal = search_with(state, search, search.forecasts, None);
    if proposal.reservations.is_empty() || check(state, &proposal.changes).is_ok() {
        return Ok(proposal);
    }
    // The moves satisfy a constraint only with placeholder replicas. The time budget is spent, so this search is short.
    let forecasts = Forecasts { expected: BTreeMap::new(), ..search.forecasts.clone() };
    let unreserved = proposal.unreserved + proposal.reservations.len() as u32;
    Ok(RebalanceProposal {
        unreserved,
        ..search_with(state, &Search { stop: &|| false, ..*search }, &forecasts, Some(100_000))
    })
}

/// Checks that nothing else is about to move replicas.
fn ensure_settled(state: &State) -> Result<(), SearchRejection> {
    if state.spec.is_none() {
        return Err(SearchRejection::NoSpec);
    }
    if let Some((name, _)) = state.services.iter().find(|(_, record)| record.rollout.is_in_progress()) {
        return Err(SearchRejection::Rollout(name.clone()));
    }
    if let Some(rebalance) = &state.rebalance {
        return Err(SearchRejection::Rebalancing { left: rebalance.left.len(), moves: rebalance.moves });
    }
    if !engine(state, UnjoinedNodes::Absent).solve().changes.is_empty() {
        return Err(SearchRejection::Placing);
    }
    Ok(())
}

/// Returns the state without reservations, since a new rebalance plan replaces them all.
fn without_reservations(state: &State) -> State {
    State { reservations: Reservations::default(), ..state.clone() }
}

fn search_with(state: &State, search: &Search<'_>, forecasts: &Forecasts, steps: Option<u64>) -> RebalanceProposal {
    let (mut engine, placeholders) = engine_with(state, forecasts);
    let moves = search.moves.unwrap_or_else(|| default_moves(state));
    let effort = Effort {
        seed: state.version.get(),
        threads: search.threads,
        steps,
        moves: Some(usize::try_from(moves).unwrap_or(usize::MAX)),
        stop: search.stop,
        spent: Some(search.spent),
    };
    let improvement = engine.improve_with(search.solvers, &effort);
    let outcome = |result: &SolverResult| SolverOutcome {
        solver: result.solver.to_owned(),
        cost: result.cost.map(Cost::points),
        moves: u32::try_from(result.moves).unwrap_or(u32::MAX),
        won: Some(result.solver) == improvement.winner,
    };
    let solvers = improvement.results.iter().map(outcome).collect();
    to_proposal(state, forecasts, &placeholders, improvement, solvers)
}

fn to_proposal(
    state: &State,
    forecasts: &Forecasts,
    placeholders: &Placeholders,
    improvement: Improvement,
    solvers: Vec<SolverOutcome>,
) -> RebalanceProposal {
    let Improvement { mut changes, before, after, .. } = improvement;
    let reservations = placeholders.reserve(&mut changes, forecasts.until);
    if let Some(credit) = describe_winner(before.points(), &solvers) {
        changes.iter_mut().for_each(|change| change.reason = format!("{}; {credit}", change.reason));
    }
    let measured = MeasuredInputs {
        usage: forecasts.usage.len() as u32,
        traffic: state.services.keys().filter(|name| !state.measured_traffic(name).is_empty()).count() as u32,
        risks: state.risks.keys().filter(|node| state.avoided_risk_level(node).is_some()).count() as u32,
        forecasts: forecasts.expected.len() as u32,
    };
    RebalanceProposal {
        schema: SCHEMA,
        version: state.version,
        before: before.points(),
        after: after.points(),
        changes,
        unreserved: (placeholders.len() - reservations.len()) as u32,
        reservations,
        solvers,
        measured,
    }
}

/// Describes which solver has won and by how much, for the reasons of moves, which `explain` shows.
fn describe_winner(before: f64, solvers: &[SolverOutcome]) -> Option<String> {
    let winner = solvers.iter().find(|own| own.won)?;
    let cost = winner.cost?;
    let others = solvers.iter().filter(|own| !own.won).filter_map(|own| Some((own.cost?, &own.solver)));
    let lead = match others.min_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((next, solver)) if next > cost => format!(", {:.2} more than {solver}", next - cost),
        Some((_, solver)) => format!(", tied with {solver}"),
        None => String::new(),
    };
    Some(format!("{} found the layout, which saves {:.2} points{lead}", winner.solver, before - cost))
}

/// Creates an engine that includes the forecasts.
fn engine_with(state: &State, forecasts: &Forecasts) -> (Engine, Placeholders) {
    let mut engine = engine(state, UnjoinedNodes::Absent);
    let mut placeholders = Placeholders::default();
    let Some(spec) = state.spec.as_deref() else { return (engine, placeholders) };
    forecasts.price_usage(&mut engine, state, spec);
    let demands = Demands::of(spec);
    for (name, service) in &spec.services {
        let Some(record) = state.services.get(name) else { continue };
        let mut wanted = DesiredReplicas::default();
        // A singleton stays where it is, because it is down for a while if it moves.
        if service.unit.is_singleton() || service.daemon {
            let placed = state.placed.placement().service(name.as_str());
            wanted.set(state, name, placed.map(|(index, assignment)| (index, assignment.node.clone())).collect());
        }
        let mut own = demands.make(state, &wanted, name, service, record);
        forecasts.extend(name, &mut own, &mut placeholders);
        engine.set_service(name.clone(), own);
    }
    (engine, placeholders)
}

/// Returns a tenth of the number of replicas, and at least ten.
fn default_moves(state: &State) -> u32 {
    u32::try_from(state.placed.placement().len() / 10).unwrap_or(u32::MAX).max(10)
}

/// Checks that the changes of a proposal still fit, and returns them with the ports that the replicas get.
pub fn check(state: &State, changes: &[Change]) -> Result<Vec<Change>, Displaced> {
    fitting(&mut engine(&without_reservations(state), UnjoinedNodes::Absent), state.placed.placement(), changes)
}
