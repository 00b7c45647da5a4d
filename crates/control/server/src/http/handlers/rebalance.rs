use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use icefield_api::{
    ErrorCode, RebalanceLayout, RebalanceProblem, RebalanceProblemRequest, RebalanceProposal, RebalanceRequest,
    RebalanceResponse, RebalanceStart, RebalanceStop, Reservation, SCHEMA,
};
use icefield_cluster::Command;
use icefield_cluster::reconcile::{LayoutError, Search, check, export_problem, propose, propose_layout};
use icefield_cluster::state::{Rebalance, RebalanceStep};
use icefield_ising::Bifurcation;
use icefield_placement::{Annealing, Solver};
use icefield_spec::{Millis, SolverChoice, Spec};

use crate::http::app::App;
use crate::http::blocking::blocking;
use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::write::JsonWrite;
use crate::monitoring;

/// Searches for a better replica placement, and returns it as a rebalance proposal.
pub(crate) async fn proposal(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceRequest>,
) -> Result<Json<RebalanceProposal>, ApiError> {
    search(&app, body.parse().await?, std::thread::available_parallelism().map_or(1, usize::from)).await.map(Json)
}

/// Searches for a better layout with `threads` threads, or one for each solver if that is more.
pub(crate) async fn search(
    app: &App,
    request: RebalanceRequest,
    threads: usize,
) -> Result<RebalanceProposal, ApiError> {
    const DEFAULT: u64 = 5;
    let RebalanceRequest { seconds, moves, solver, ahead } = request;
    let seconds = seconds.unwrap_or(DEFAULT);
    let ahead = ahead.unwrap_or_default();
    if !(1..=RebalanceRequest::MAX_SECONDS).contains(&seconds) {
        let longest = RebalanceRequest::MAX_SECONDS;
        return Err(ApiError::invalid(format!(
            "invalid search time of {seconds} seconds: must be from 1 to {longest}"
        )));
    }
    check_ahead(ahead)?;
    // Only one search runs at a time, because each may use all CPUs.
    let Ok(search_lock) = Arc::clone(&app.search_lock).try_lock_owned() else {
        return Err(conflict("a rebalance search is already running; try again when it has finished"));
    };
    let state = app.state().await?;
    let outlook = monitoring::outlook(app, &state, ahead).await?;
    let shutdown_signal = app.shutdown_signal.clone();
    let start = Instant::now();
    let time = Duration::from_secs(seconds);
    let proposal = blocking(move || {
        // The lock is held until the search has ended, even if the client has gone.
        let _search_lock = search_lock;
        let spent = || start.elapsed().as_secs_f64() / time.as_secs_f64();
        let stop = || *shutdown_signal.borrow() || start.elapsed() >= time;
        let solvers = solvers(solver.unwrap_or_default());
        propose(&state, &Search { solvers, forecasts: &outlook, moves, threads, stop: &stop, spent: &spent })
    });
    proposal.await?.map_err(conflict)
}

/// Returns the placement solvers to run for `choice`. The first one wins ties.
fn solvers(choice: SolverChoice) -> &'static [&'static dyn Solver] {
    match choice {
        SolverChoice::Auto => &[&Annealing, &Bifurcation],
        SolverChoice::Search => &[&Annealing],
        SolverChoice::Bifurcation => &[&Bifurcation],
    }
}

fn check_ahead(ahead: Millis) -> Result<(), ApiError> {
    if ahead > RebalanceRequest::MAX_HORIZON {
        return Err(ApiError::invalid(format!(
            "invalid forecast horizon (ahead) {ahead}: must be at most {}",
            RebalanceRequest::MAX_HORIZON
        )));
    }
    Ok(())
}

/// Returns the placement problem for an external solver.
pub(crate) async fn problem(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceProblemRequest>,
) -> Result<Json<RebalanceProblem>, ApiError> {
    let RebalanceProblemRequest { ahead } = body.parse().await?;
    check_ahead(ahead)?;
    let state = app.state().await?;
    let outlook = monitoring::outlook(&app, &state, ahead).await?;
    blocking(move || export_problem(&state, &outlook, ahead)).await?.map(Json).map_err(conflict)
}

/// Checks an external solver's layout, and turns it into a proposal.
pub(crate) async fn layout(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceLayout>,
) -> Result<Json<RebalanceProposal>, ApiError> {
    let request = body.parse().await?;
    check_ahead(request.basis.ahead)?;
    let state = app.state().await?;
    let outlook = monitoring::outlook(&app, &state, request.basis.ahead).await?;
    blocking(move || propose_layout(&state, outlook, request)).await?.map(Json).map_err(|error| match error {
        LayoutError::Malformed(_) | LayoutError::Rejected | LayoutError::NeedsExpectedReplicas => {
            ApiError::invalid(error.to_string())
        }
        LayoutError::Blocked(_) | LayoutError::Stale(_) => conflict(error),
    })
}

/// Starts to apply a proposal.
pub(crate) async fn start(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<RebalanceStart>,
) -> Result<Json<RebalanceResponse>, ApiError> {
    let start = body.parse().await?;
    app.prepare_change(&write, async |state| start_command(&app, state, start).await).await?;
    Ok(build_response(&app).await)
}

/// Checks a proposal, and returns the command that starts it.
pub(crate) async fn start_command(
    app: &App,
    state: Arc<icefield_cluster::State>,
    RebalanceStart { version: seen, changes, reservations }: RebalanceStart,
) -> Result<Command, ApiError> {
    if seen < state.basis {
        let message =
            "the spec, the nodes or the placement have changed since this was proposed; run the rebalance again";
        return Err(conflict(message));
    }
    let at = app.clock.now();
    let is_possible = |own: &Reservation| {
        let is_declared =
            |spec: &Spec| spec.services.contains_key(&own.service) && spec.fleet_node(own.node.as_str()).is_some();
        own.until <= at + RebalanceRequest::MAX_HORIZON && state.spec.as_deref().is_some_and(is_declared)
    };
    if reservations.len() > Reservation::MAX || !reservations.iter().all(is_possible) {
        let max = Reservation::MAX;
        let furthest = RebalanceRequest::MAX_HORIZON;
        let message = format!(
            "invalid reservations: at most {max} are allowed, only for declared services and nodes, and for at most {furthest}"
        );
        return Err(ApiError::invalid(message));
    }
    let changes = blocking(move || check(&state, &changes)).await?.map_err(conflict)?;
    Ok(Command::Rebalance { at, step: RebalanceStep::Start { seen, changes, reservations } })
}

/// Stops the rebalance that is in progress.
pub(crate) async fn stop(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<RebalanceStop>,
) -> Result<Json<RebalanceResponse>, ApiError> {
    let RebalanceStop {} = body.parse().await?;
    let step = RebalanceStep::End { reason: "stopped".into() };
    app.change(&write, Command::Rebalance { at: app.clock.now(), step }).await?;
    Ok(build_response(&app).await)
}

async fn build_response(app: &App) -> Json<RebalanceResponse> {
    let rebalance = app.group.state().await.rebalance.as_ref().map(Rebalance::status);
    Json(RebalanceResponse { schema: SCHEMA, rebalance })
}

fn conflict(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Conflict, message.to_string())
}
