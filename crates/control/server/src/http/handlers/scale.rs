use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use icefield_api::{SCHEMA, ScaleRequest, ScaleResponse};
use icefield_cluster::access::check_admission;
use icefield_cluster::{Command, view};

use super::rollouts::not_found;
use super::specs::{invalid, unplaced};
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::names::named;
use crate::http::write::JsonWrite;

/// Sets a service's number of replicas without changing the file. The number must pass all checks that a file with this
/// number would have to pass.
pub(crate) async fn scale(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    JsonWrite(write, body): JsonWrite<ScaleRequest>,
) -> Result<Json<ScaleResponse>, ApiError> {
    let ScaleRequest { replicas, allow_unplaced } = body.parse().await?;
    let namespaces = write.author().map(|author| author.namespaces).unwrap_or_default();
    let service = named(&*app.state().await?, &service, &namespaces)?;
    let prepare = async |state: Arc<icefield_cluster::State>| {
        if !state.spec.as_ref().is_some_and(|spec| spec.services.contains_key(&service)) {
            return Err(not_found(&service));
        }
        let next = state.scaled_spec(&service, replicas)?;
        // A reference that dangles already must not keep the service from scaling.
        let problems = next.validate_only(|name| *name == service);
        if problems.is_full()
            || state.spec.as_ref().is_none_or(|before| before.validate_only(|name| *name == service) != problems)
        {
            invalid(&problems)?;
        }
        check_admission(&state, &next, &namespaces)?;
        let mut plan = view::plan_report(&state, &next.resolve());
        plan.unplaced.retain(|replica| replica.service == service);
        if !plan.unplaced.is_empty() && !allow_unplaced {
            return Err(unplaced(&plan).into());
        }
        Ok(Command::Scale { at: app.clock.now(), service: service.clone(), replicas })
    };
    app.prepare_change(&write, prepare).await?;
    let state = app.group.state().await;
    let declared =
        state.spec.as_ref().and_then(|spec| spec.services.get(&service)).ok_or_else(|| not_found(&service))?;
    let scale = state.scales.get(&service).cloned();
    Ok(Json(ScaleResponse { schema: SCHEMA, replicas: declared.replicas, service, scale }))
}
