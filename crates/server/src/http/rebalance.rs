use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use icefield_api::{
    ErrorCode, RebalanceAnswer, RebalanceProposal, RebalanceRequest, RebalanceStart, RebalanceStop, SCHEMA,
};
use icefield_cluster::Command;
use icefield_cluster::reconcile::{Search, check, propose};
use icefield_cluster::state::{Rebalance, RebalanceStep};

use super::app::App;
use super::blocking::blocking;
use super::body::JsonBody;
use super::failure::Failure;
use super::write::JsonWrite;

/// Searches for a better layout.
pub(crate) async fn look(
    State(app): State<Arc<App>>,
    body: JsonBody<RebalanceRequest>,
) -> Result<Json<RebalanceProposal>, Failure> {
    const DEFAULT: u64 = 5;
    let RebalanceRequest { seconds, moves } = body.parse().await?;
    let seconds = seconds.unwrap_or(DEFAULT);
    if !(1..=RebalanceRequest::LONGEST).contains(&seconds) {
        let longest = RebalanceRequest::LONGEST;
        return Err(Failure::invalid(format!("seconds is {seconds}; it may be from 1 to {longest}")));
    }
    // Only one search runs at a time, because each uses all processors.
    let Ok(search_lock) = Arc::clone(&app.search_lock).try_lock_owned() else {
        return Err(conflict("a better layout is being looked for already; try again when that is done"));
    };
    let state = app.state().await?;
    let ends = app.ends.clone();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let start = Instant::now();
    let time = Duration::from_secs(seconds);
    let proposal = blocking(move || {
        // The lock is held until the search has ended, even if the client has gone.
        let _search_lock = search_lock;
        let spent = || start.elapsed().as_secs_f64() / time.as_secs_f64();
        let stop = || *ends.borrow() || start.elapsed() >= time;
        propose(&state, &Search { moves, threads, stop: &stop, spent: &spent })
    });
    proposal.await?.map(Json).map_err(conflict)
}

/// Starts to carry out a proposal.
pub(crate) async fn start(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<RebalanceStart>,
) -> Result<Json<RebalanceAnswer>, Failure> {
    let RebalanceStart { version: seen, changes } = body.parse().await?;
    let prepare = async |state: Arc<icefield_cluster::State>| {
        if seen < state.basis {
            let message = "the spec, the nodes or the placement have changed since this was proposed; look for a better \
                           layout again";
            return Err(conflict(message));
        }
        let changes = blocking(move || check(&state, &changes)).await?.map_err(conflict)?;
        Ok(Command::Rebalance { at: app.clock.now(), step: RebalanceStep::Start { seen, changes } })
    };
    app.prepare_change(&write, prepare).await?;
    Ok(answer(&app).await)
}

/// Stops the rebalance that is in progress.
pub(crate) async fn stop(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<RebalanceStop>,
) -> Result<Json<RebalanceAnswer>, Failure> {
    let RebalanceStop {} = body.parse().await?;
    let step = RebalanceStep::End { reason: "stopped".into() };
    app.change(&write, Command::Rebalance { at: app.clock.now(), step }).await?;
    Ok(answer(&app).await)
}

async fn answer(app: &App) -> Json<RebalanceAnswer> {
    let rebalance = app.group.state().await.rebalance.as_ref().map(Rebalance::status);
    Json(RebalanceAnswer { schema: SCHEMA, rebalance })
}

fn conflict(message: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::Conflict, message)
}
