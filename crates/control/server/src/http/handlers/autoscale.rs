//! The operations for forecasts and replays.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{ErrorCode, Forecast, Replay};
use icefield_spec::{Service, ServiceName};
use serde::Deserialize;

use super::rollouts::not_found;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::names::readable;
use crate::http::watch::query;
use crate::monitoring::autoscale;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplayQuery {
    days: Option<u32>,
}

async fn declared(app: &App, sender: &Sender, written: &str) -> Result<(ServiceName, Service), ApiError> {
    let state = app.state().await?;
    let name = readable(&state, written, sender)?;
    let service = state.spec.as_ref().and_then(|spec| spec.services.get(&name)).ok_or_else(|| not_found(&name))?;
    if service.daemon {
        let message = format!("{name} is a daemon, which runs one replica on every eligible node");
        return Err(ApiError::new(ErrorCode::Conflict, message));
    }
    Ok((name, service.clone()))
}

/// Returns the expected load of a service.
pub(crate) async fn forecast(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
) -> Result<Json<Forecast>, ApiError> {
    let (name, service) = declared(&app, &sender, &service).await?;
    autoscale::forecast(&app.monitoring, name, service).await.map(Json)
}

/// Replays a service's load history against each autoscaling rule.
pub(crate) async fn replay(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
    uri: Uri,
) -> Result<Json<Replay>, ApiError> {
    let ReplayQuery { days } = query(&uri)?;
    let (name, service) = declared(&app, &sender, &service).await?;
    autoscale::replay(&app.monitoring, name, service, days.unwrap_or(7).clamp(1, 30)).await.map(Json)
}
