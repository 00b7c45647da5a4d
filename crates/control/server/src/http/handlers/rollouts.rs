use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{RolloutAction, RolloutHistory, RolloutResponse, SCHEMA};
use icefield_cluster::access::check_rollback;
use icefield_cluster::{Command, view};
use icefield_spec::ServiceName;

use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::names::{named, readable};
use crate::http::reading::{Read, ReadResponse};
use crate::http::write::JsonWrite;

/// Returns the last rollouts of a service, newest first.
pub(crate) async fn history(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<RolloutHistory>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let service = readable(&read.state, &service, &sender)?;
    let history = view::rollout_history(&read.state, &service).ok_or_else(|| not_found(&service))?;
    Ok(read.respond(RolloutHistory { stale: read.stale, ..history }))
}

/// Pauses, resumes, promotes, undoes or retries a rollout.
pub(crate) async fn control(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    JsonWrite(write, body): JsonWrite<RolloutAction>,
) -> Result<Json<RolloutResponse>, ApiError> {
    let namespaces = write.author().map(|author| author.namespaces).unwrap_or_default();
    let service = named(&*app.state().await?, &service, &namespaces)?;
    let action = body.parse().await?;
    let prepare = async |state: Arc<icefield_cluster::State>| {
        if !state.services.contains_key(&service) {
            return Err(not_found(&service));
        }
        check_rollback(&state, &service, action, &namespaces)?;
        Ok(Command::RolloutAction { at: app.clock.now(), service: service.clone(), action })
    };
    app.prepare_change(&write, prepare).await?;
    let state = app.group.state().await;
    let rollout = app.leader_state.inspect(|seen| view::rollout_status(&state, seen, &service)).await?;
    let rollout = rollout.ok_or_else(|| not_found(&service))?;
    Ok(Json(RolloutResponse { schema: SCHEMA, service, rollout }))
}

pub(crate) fn not_found(service: &ServiceName) -> ApiError {
    ApiError::not_found(format!("service {service} not found"))
}
