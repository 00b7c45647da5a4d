use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use icefield_api::{BackupRequest, BackupSelection, Backups, ErrorCode, RestorePreview, RestoreRequest, VolumeOwner};
use icefield_cluster::reconcile::plan_restore;
use icefield_cluster::state::{BackupStep, Rejection, RestorePlan};
use icefield_cluster::{Command, view};

use crate::blocking::blocking;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::write::{JsonWrite, Write};

/// Returns the backups of all volumes that the sender may see.
pub(crate) async fn list(State(app): State<Arc<App>>, sender: Sender) -> Result<Json<Backups>, ApiError> {
    let state = app.state().await?;
    let mut backups = app.inspect_snapshot(Arc::clone(&state), |state, seen| view::backups(state, seen, None)).await?;
    let scope = sender.scope(&state);
    backups.volumes.retain(|volume| scope.has(&volume.owner.service));
    backups.restores.retain(|restore| scope.has(&restore.owner.service));
    backups.cluster = backups.cluster.filter(|_| scope.is_unrestricted());
    Ok(Json(backups))
}

/// Returns the backups of one owner, with its snapshots.
pub(crate) async fn show(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<BackupSelection>,
) -> Result<Json<Backups>, ApiError> {
    let BackupSelection { owner } = body.parse().await?;
    let state = app.state().await?;
    state.check_volume_access(&owner, &sender.author).map_err(Rejection::from)?;
    Ok(Json(app.inspect(state, move |state, seen| view::backups(state, seen, Some(&owner))).await?))
}

/// Queues a backup, a test restore or a listing.
pub(crate) async fn request(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<BackupRequest>,
) -> Result<Json<Backups>, ApiError> {
    let request = body.parse().await?;
    change(&app, &write, request.owner.clone(), BackupStep::Request(request)).await
}

/// Cancels the tasks and the restore of an owner.
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<BackupSelection>,
) -> Result<Json<Backups>, ApiError> {
    let BackupSelection { owner } = body.parse().await?;
    change(&app, &write, owner.clone(), BackupStep::Cancel(owner)).await
}

/// Returns the snapshots and nodes that a restore would use.
pub(crate) async fn preview(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<RestoreRequest>,
) -> Result<Json<RestorePreview>, ApiError> {
    let request = body.parse().await?;
    let owner = request.owner.clone();
    let state = app.state().await?;
    let plan = plan(&app, Arc::clone(&state), &sender, request).await?;
    let preview = view::restore_preview(&state, &plan);
    preview
        .map(Json)
        .map_err(|failure| ApiError::new(ErrorCode::Conflict, format!("cannot restore {owner}: {failure}")))
}

/// Begins a restore.
pub(crate) async fn restore(
    State(app): State<Arc<App>>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<RestoreRequest>,
) -> Result<Json<Backups>, ApiError> {
    let request = body.parse().await?;
    let owner = request.owner.clone();
    let prepare = async |state: Arc<icefield_cluster::State>| {
        let plan = plan(&app, state, &sender, request).await?;
        Ok(Command::Backup { at: app.clock.now(), step: BackupStep::Restore(Box::new(plan)) })
    };
    app.prepare_change(&write, prepare).await?;
    Ok(Json(view::backups(&*app.group.state().await, None, Some(&owner))))
}

async fn plan(
    app: &App,
    state: Arc<icefield_cluster::State>,
    sender: &Sender,
    request: RestoreRequest,
) -> Result<RestorePlan, ApiError> {
    // This comes first, because other errors would tell which backups another tenant has.
    for owner in request.from.iter().chain([&request.owner]) {
        state.check_volume_access(owner, &sender.author).map_err(Rejection::from)?;
    }
    let now = app.clock.now();
    Ok(blocking(move || plan_restore(&state, request, now)).await??)
}

async fn change(app: &App, write: &Write, owner: VolumeOwner, step: BackupStep) -> Result<Json<Backups>, ApiError> {
    app.change(write, Command::Backup { at: app.clock.now(), step }).await?;
    Ok(Json(view::backups(&*app.group.state().await, None, Some(&owner))))
}
