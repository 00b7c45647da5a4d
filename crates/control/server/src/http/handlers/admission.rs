//! The checks of a spec against the cluster. `plan` and `apply` share them, so that a plan which is shown can be applied.

use std::sync::Arc;

use icefield_api::{ApplyRequest, ChangeAction, ChangedObject, ErrorCode, PlanReport, PlannedChange};
use icefield_cluster::access::check_admission;
use icefield_cluster::state::{Author, Rejection, required_version};
use icefield_cluster::{State, view};
use icefield_spec::{ResolvedSpec, Spec};

use super::secrets::{check_telemetry, resolved};
use super::specs::invalid;
use super::stacks::{merged_spec, namespace};
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;

/// A request that may be applied.
pub(super) struct AdmittedSpec {
    /// The spec of the whole cluster, with everything that the cluster fills in.
    pub(super) spec: ResolvedSpec,
    /// The changes that it would make.
    pub(super) report: PlanReport,
    /// The replica counts of its services as their files have them, in order.
    pub(super) declared_replicas: Vec<u32>,
}

/// Merges a request into the cluster's spec, checks the result, and plans it. `author` is the sender as the Raft log will record it.
///
/// With `was_applied`, the request is a retry. It must get its first response, even if it would be rejected by now.
pub(super) async fn admit(
    app: &App,
    state: &Arc<State>,
    request: &ApplyRequest,
    (sender, author): (&Sender, Option<&Author>),
    was_applied: bool,
) -> Result<AdmittedSpec, ApiError> {
    let stack = request.stack_name();
    let namespaces = state.with_environments(sender.author.namespaces.clone(), namespace(request).as_ref());
    let spec = merged_spec(state, request, author)?;
    // This comes first, because plans and other errors would leak the objects of other tenants.
    if stack.is_none() && !was_applied {
        state.check_fleet_change(&spec, &sender.author).map_err(Rejection::from)?;
    }
    let version = required_version(&spec);
    let raises_version = app.check_upgrade(version).await?;
    check_telemetry(state, &request.spec)?;
    state.check_cluster(&spec).map_err(Rejection::from)?;
    let declared_replicas = spec.services.values().map(|service| service.replicas).collect();
    let mut scaled = state.scales.planned(&spec);
    scaled.retain(|planned| spec.declared_by.get(&planned.service) == stack);
    let spec = resolved(state, spec, &namespaces, stack)?;
    // Before the placement, which is expensive for a spec far beyond its limits.
    check_admission(state, &spec, &namespaces)?;
    if !was_applied && state.spec.as_deref() != Some(&*spec) {
        check_change(state, &spec, request)?;
    }
    let mut report = PlanReport { scaled, ..view::plan_report(state, &spec) };
    if stack.is_some() || !spec.declared_by.is_empty() {
        view::restrict_report(&mut report, state, &spec, stack);
    }
    if raises_version {
        let reason = format!("rises to {version} for a new feature; the upgrade can then no longer be rolled back");
        let (kind, action) = (ChangedObject::Cluster, ChangeAction::Update);
        report.changes.insert(0, PlannedChange { kind, name: "version".into(), action, reason, fields: Vec::new() });
    }
    Ok(AdmittedSpec { spec, report, declared_replicas })
}

/// Rejects what is new in `spec` and would not work: priorities above their namespaces' maximum, backups that have nowhere to go, replicas
/// that would start without their data, and routes that the shared gateway would not serve.
fn check_change(state: &State, spec: &Spec, request: &ApplyRequest) -> Result<(), ApiError> {
    let applied = state.spec.as_deref();
    // A rollback must not be stuck on a target or a route that has gone since.
    let is_rollback = request.stack.as_ref().is_some_and(|stack| stack.withdraws);
    invalid(&spec.excessive_priorities(applied))?;
    if !is_rollback {
        invalid(&spec.backups_without_target(applied))?;
    }
    state.check_volumes(spec, is_rollback).map_err(|error| ApiError::new(ErrorCode::Conflict, error.to_string()))?;
    if !is_rollback {
        invalid(&spec.newly_rejected_routes(applied, request.stack_name()))?;
    }
    Ok(())
}
