use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use icefield_api::{Done, ErrorCode, SCHEMA, SilenceRequest};
use icefield_cluster::Command;

use crate::error::ApiError;
use crate::http::app::App;
use crate::http::write::JsonWrite;

/// Starts, extends or ends a silence.
pub(crate) async fn set(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<SilenceRequest>,
) -> Result<Json<Done>, ApiError> {
    let request = body.parse().await?;
    if let Some(problem) = request.problem() {
        return Err(ApiError::new(ErrorCode::Invalid, problem));
    }
    app.change(&write, Command::Silence { at: app.clock.now(), request }).await?;
    Ok(Json(Done { schema: SCHEMA }))
}
