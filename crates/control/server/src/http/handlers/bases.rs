use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{BaseHistory, BaseRolloutResponse, RolloutAction, SCHEMA};
use icefield_cluster::{Command, view};
use icefield_spec::Name;

use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::reading::{Read, ReadResponse};
use crate::http::write::JsonWrite;

/// Returns the last rollouts of a base, newest first.
pub(crate) async fn history(
    State(app): State<Arc<App>>,
    Path(base): Path<String>,
    uri: Uri,
) -> Result<ReadResponse<BaseHistory>, ApiError> {
    let base = name(&base)?;
    let read = Read::of(&app, &uri).await?;
    let history = view::base_history(&read.state, &base).ok_or_else(|| not_found(&base))?;
    Ok(read.respond(BaseHistory { stale: read.stale, ..history }))
}

/// Pauses, resumes, promotes, undoes or retries the rollout of a base.
pub(crate) async fn control(
    State(app): State<Arc<App>>,
    Path(base): Path<String>,
    JsonWrite(write, body): JsonWrite<RolloutAction>,
) -> Result<Json<BaseRolloutResponse>, ApiError> {
    let base = name(&base)?;
    let action = body.parse().await?;
    let prepare = async |state: Arc<icefield_cluster::State>| match state.bases.contains_key(&base) {
        true => {
            let step = app.leader_state.inspect(|seen| view::base_step(&state, seen, &base, action)).await?;
            Ok(Command::Base { at: app.clock.now(), base: base.clone(), to: None, seen: None, step })
        }
        false => Err(not_found(&base)),
    };
    app.prepare_change(&write, prepare).await?;
    let state = app.group.state().await;
    let status = app.leader_state.inspect(|seen| view::base_status(&state, seen, &base)).await?;
    let status = status.ok_or_else(|| not_found(&base))?;
    Ok(Json(BaseRolloutResponse { schema: SCHEMA, base, rollout: status.rollout }))
}

fn not_found(base: &Name) -> ApiError {
    ApiError::not_found(format!("base {base} not found, or it has no NixOS system to roll out"))
}
