//! Solvers outside the servers. They fetch the problem and send back a layout, which passes the same checks as that of a built-in
//! solver. The servers keep nothing between the two requests: they rebuild the problem from its [`ProblemBasis`].

use icefield_api::{
    ProblemBasis, RebalanceLayout, RebalanceProblem, RebalanceProposal, SCHEMA, SolverOutcome, StateVersion,
};
use icefield_optimizer::{self as search, Improved, InvalidProblem};
use icefield_placement::{Effort, Solver, SolverResult};
use icefield_spec::Millis;

use super::{
    Forecasts, SearchRejection, check, default_moves, engine_with, ensure_settled, to_proposal, without_reservations,
};
use crate::State;

/// The reason why an external solver's layout does not become a proposal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The state does not allow a rebalance now.
    #[error(transparent)]
    Blocked(#[from] SearchRejection),
    /// The problem of this state version is not the current one.
    #[error("the layout is stale: the spec, the nodes or the placement changed since version {0}; search again")]
    Stale(StateVersion),
    /// The submitted layout has the wrong length, or names a node that does not exist.
    #[error("malformed layout: {0}")]
    Malformed(InvalidProblem),
    /// The submitted layout violates a placement constraint.
    #[error("the layout exceeds a node's capacity, breaks a placement rule, drops a replica or moves a pinned one")]
    Rejected,
    /// The moves satisfy a constraint only with placeholder replicas.
    #[error("the layout is valid only once the forecast replicas exist; search again without --ahead")]
    NeedsExpectedReplicas,
}

/// Returns the problem that [`super::propose`] would give its solvers. `ahead` is the time that `forecasts` covers.
///
/// # Errors
/// The state does not allow a rebalance now.
pub fn export_problem(
    state: &State,
    forecasts: &Forecasts,
    ahead: Millis,
) -> Result<RebalanceProblem<icefield_optimizer::Problem>, SearchRejection> {
    ensure_settled(state)?;
    let (mut engine, _) = engine_with(&without_reservations(state), forecasts);
    let (problem, layout) = engine.search_problem().ok_or(SearchRejection::Overflow)?;
    let basis = ProblemBasis { version: state.version, ahead, expected: forecasts.expected.clone() };
    Ok(RebalanceProblem { schema: SCHEMA, basis, problem, layout })
}

/// Checks an untrusted layout, and prices it with the measurements in `forecasts`. A valid layout that gains nothing gives a proposal
/// without its moves.
///
/// # Errors
/// The layout is stale, malformed or against the rules, or the state does not allow a rebalance now.
pub fn propose_layout(
    state: &State,
    forecasts: Forecasts,
    request: RebalanceLayout,
) -> Result<RebalanceProposal, LayoutError> {
    let RebalanceLayout { basis, solver, layout, moves } = request;
    if !(state.basis..=state.version).contains(&basis.version) {
        return Err(LayoutError::Stale(basis.version));
    }
    ensure_settled(state)?;
    let state = &without_reservations(state);
    // A newer forecast would renumber the replicas. Taking the client's grants it nothing: placeholders are capped, and it may
    // reserve any capacity when it starts a rebalance.
    let forecasts = Forecasts { expected: basis.expected, ..forecasts };
    let (mut engine, placeholders) = engine_with(state, &forecasts);
    let (problem, _) = engine.search_problem().ok_or(SearchRejection::Overflow)?;
    let (cost, _) = search::evaluate(&problem, &layout).map_err(LayoutError::Malformed)?;

    let submitted = SubmittedLayout(Improved { assignment: layout, cost, steps: 0 });
    let moves = moves.unwrap_or_else(|| default_moves(state)) as usize;
    let effort = Effort { seed: 0, threads: 1, steps: None, moves: Some(moves), stop: &|| false, spent: None };
    let improvement = engine.improve_with(&[&submitted], &effort);
    let [SolverResult { cost: Some(cost), moves, .. }] = improvement.results[..] else {
        return Err(LayoutError::Rejected);
    };
    let outcome = SolverOutcome {
        solver: solver.to_string(),
        cost: Some(cost.points()),
        moves: u32::try_from(moves).unwrap_or(u32::MAX),
        won: improvement.winner.is_some(),
    };
    let proposal = to_proposal(state, &forecasts, &placeholders, improvement, vec![outcome]);
    if !proposal.reservations.is_empty() && check(state, &proposal.changes).is_err() {
        return Err(LayoutError::NeedsExpectedReplicas);
    }
    Ok(proposal)
}

/// Wraps a submitted layout as a solver, so that the engine validates it like any other result.
struct SubmittedLayout(Improved);

impl Solver for SubmittedLayout {
    fn name(&self) -> &'static str {
        "external"
    }

    fn improve(
        &self,
        _: &search::Problem,
        _: &[Option<u32>],
        _: &search::Effort<'_>,
        _: &mut dyn FnMut(&search::Progress),
    ) -> Result<Improved, InvalidProblem> {
        Ok(self.0.clone())
    }
}
