use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use icefield_api::{
    RebalanceLayout, RebalanceProblem, RebalanceProblemRequest, RebalanceProposal, RebalanceRequest, RebalanceResponse,
    RebalanceStart, RebalanceStop, SCHEMA,
};
use icefield_cluster::Command;
use icefield_cluster::reconcile::{LayoutError, export_problem, propose_layout};
use icefield_cluster::state::{Rebalance, RebalanceStep};

use crate::blocking::blocking;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::body::JsonBody;
use crate::http::write::JsonWrite;
use crate::monitoring::rebalance::{check_ahead, conflict, outlook, search, start_command};

/// Searches for a better replica placement, and returns it as a rebalance proposal.
pub(crate) async fn proposal(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceRequest>,
) -> Result<Json<RebalanceProposal>, ApiError> {
    search(&app.monitoring, body.parse().await?, std::thread::available_parallelism().map_or(1, usize::from))
        .await
        .map(Json)
}

/// Returns the placement problem for an external solver.
pub(crate) async fn problem(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceProblemRequest>,
) -> Result<Json<RebalanceProblem>, ApiError> {
    let RebalanceProblemRequest { ahead } = body.parse().await?;
    check_ahead(ahead)?;
    let state = app.state().await?;
    let outlook = outlook(&app.monitoring, &state, ahead).await?;
    blocking(move || {
        let RebalanceProblem { schema, basis, problem, layout } =
            export_problem(&state, &outlook, ahead).map_err(conflict)?;
        let problem = serde_json::value::to_raw_value(&problem).expect("a problem consists of numbers");
        Ok(Json(RebalanceProblem { schema, basis, problem, layout }))
    })
    .await?
}

/// Checks an external solver's layout, and turns it into a proposal.
pub(crate) async fn layout(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceLayout>,
) -> Result<Json<RebalanceProposal>, ApiError> {
    let request = body.parse().await?;
    check_ahead(request.basis.ahead)?;
    let state = app.state().await?;
    let outlook = outlook(&app.monitoring, &state, request.basis.ahead).await?;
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
    app.prepare_change(&write, async |state| start_command(&app.monitoring, state, start).await).await?;
    Ok(build_response(&app).await)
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
