//! The stacks of teams beside the fleet's: an apply replaces one of them, and is checked together with all others.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{
    ApplyRequest, ErrorBody, ErrorCode, HistoryEntry, PlanBasis, Release, Releases, SCHEMA, Stack, StackStatus, Stacks,
};
use icefield_cluster::State as Agreed;
use icefield_cluster::access::check_request_size;
use icefield_cluster::state::{Author, Claims, GitRejection, Rejection};
use icefield_spec::{Name, Spec, StackName};

use super::specs::{invalid, validate_spec};
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::reading::{Read, ReadResponse};

/// The maximum number of names that a rejection lists.
const MAX_LISTED: usize = 20;

/// Returns the stacks of the sender's teams.
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<Stacks>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let own = read.state.releases.names().filter(|name| sender.author.check_team(Some(name.team())).is_ok());
    let stacks = own.filter_map(|name| stack_status(name, read.state.releases.of(name))).collect();
    Ok(read.respond(Stacks { schema: SCHEMA, stacks }))
}

fn stack_status(name: &StackName, releases: &[Release]) -> Option<StackStatus> {
    let current = releases.first()?;
    Some(StackStatus {
        name: name.clone(),
        entry: current.entry.clone(),
        commit: current.commit.clone(),
        message: current.message.clone(),
        branch: current.branch.clone(),
        previous: Release::previous(releases).map(|release| release.entry.version),
        services: current.spec.services.keys().cloned().collect(),
        jobs: current.spec.jobs.keys().cloned().collect(),
    })
}

/// Returns the releases of a stack.
pub(crate) async fn releases(
    State(app): State<Arc<App>>,
    sender: Sender,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<ReadResponse<Releases>, ApiError> {
    let name: StackName = name.parse().map_err(|error| ApiError::invalid(format!("{error}")))?;
    sender.author.check_team(Some(name.team())).map_err(Rejection::from)?;
    let read = Read::of(&app, &uri).await?;
    let releases = read.state.releases.of(&name).to_vec();
    Ok(read.respond(Releases { schema: SCHEMA, releases }))
}

/// Reduces the request's spec to its own stack, qualifies its names, and runs the stateless validation. Blocks on the template worker, so
/// the caller must hold no lock.
pub(crate) async fn prepare(app: &App, request: &mut ApplyRequest, sender: &Sender) -> Result<(), ApiError> {
    check_request_size(&*app.group.state().await, request, &sender.author.namespaces)?;
    let empty = Spec::empty(request.spec.cluster.clone());
    let mut spec = std::mem::replace(&mut request.spec, empty);
    spec.qualify_names().map_err(|same| ApiError::new(ErrorCode::InvalidSpec, same.to_string()))?;
    if app.extras.is_local {
        spec.make_gateways_local();
    }
    let skip_waits = |spec: &mut Spec| {
        if app.extras.skips_waits {
            spec.skip_default_waits();
        }
    };
    let Some(stack) = &request.stack else {
        // A client may send the applied spec back with its changes. The fleet's part must hold without the others, which
        // their teams can remove at any time.
        let mut own = spec.into_stack(None);
        if app.extras.is_local {
            own.add_local_gateway();
        }
        skip_waits(&mut own);
        invalid(&app.templates.check(&mut own))?;
        request.spec = validate_spec(own, None)?;
        return Ok(());
    };
    check_team_part(stack, &spec)?;
    skip_waits(&mut spec);
    invalid(&app.templates.check(&mut spec))?;
    request.spec = spec;
    Ok(())
}

/// Rejects a team's spec that has anything but services, jobs and log sinks of its own namespace.
fn check_team_part(stack: &Stack, spec: &Spec) -> Result<(), ApiError> {
    let name = &stack.name;
    check_variables(&stack.variables)?;
    if *spec != spec.clone().into_workloads() {
        let message = format!(
            "{name} may declare only services, jobs and log sinks; everything else belongs in the fleet's spec"
        );
        return Err(ApiError::new(ErrorCode::InvalidSpec, message));
    }
    let workloads = spec.workloads().into_iter();
    let outside = workloads.filter(|workload| !workload.namespace().is_some_and(|namespace| name.may_use(namespace)));
    let details: Vec<String> = outside.take(MAX_LISTED).map(ToString::to_string).collect();
    if details.is_empty() {
        return Ok(());
    }
    let message = format!("{name} may declare objects only in its own namespace; these are outside it");
    Err(ErrorBody { code: ErrorCode::Forbidden, message, details }.into())
}

/// Rejects values for `var()` that are too large to be kept.
pub(crate) fn check_variables<'a>(
    variables: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<(), ApiError> {
    match variables.into_iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() {
        0..=Stack::MAX_VARIABLES_BYTES => Ok(()),
        _ => Err(ApiError::new(
            ErrorCode::TooLarge,
            format!("variables must total at most {} KiB", Stack::MAX_VARIABLES_BYTES >> 10),
        )),
    }
}

/// Returns the environment that the request's stack may use.
pub(crate) fn namespace(request: &ApplyRequest) -> Option<Name> {
    request.stack_name()?.namespace().ok()
}

/// True if the cluster has several stacks, before or after this apply.
pub(crate) fn is_shared(state: &Agreed, request: &ApplyRequest) -> bool {
    request.stack.is_some() || !state.releases.is_empty()
}

/// Merges the request with the other stacks, using the files' replica counts, and validates the result.
pub(crate) fn merged_spec(state: &Agreed, request: &ApplyRequest, author: Option<&Author>) -> Result<Spec, ApiError> {
    if let Some(name) = request.stack_name() {
        check_team(state, name, &request.spec, author)?;
    }
    state.check_claims(&Claims::of_stack(request.stack_name(), &request.spec), author).map_err(Rejection::from)?;
    if !is_shared(state, request) {
        return Ok(request.spec.clone());
    }
    let taken = state.spec.iter().flat_map(|spec| spec.declared_elsewhere(request.stack_name(), &request.spec));
    let details: Vec<String> =
        taken.take(MAX_LISTED).map(|(name, owner)| format!("{name} is in {}", StackName::describe(owner))).collect();
    if !details.is_empty() && !request.take_over {
        let message = "another stack already owns these objects; rename them, or move them here with `icefield apply --take-over`";
        return Err(ErrorBody { code: ErrorCode::Conflict, message: message.into(), details }.into());
    }
    validate_spec(
        state.with_stack(request.stack_name(), request.spec.clone()).map_err(Rejection::from)?,
        request.stack_name(),
    )
}

/// Rejects a stack that belongs to another team, or exceeds the stack limit.
fn check_team(state: &Agreed, name: &StackName, spec: &Spec, author: Option<&Author>) -> Result<(), ApiError> {
    author.map_or(Ok(()), |author| author.check_team(Some(name.team()))).map_err(Rejection::from)?;
    let limit = state.spec.as_ref().map(|spec| spec.push_policy()).unwrap_or_default().stacks;
    let others = state.releases.names().filter(|other| other.team() == name.team());
    if state.releases.of(name).is_empty() && !spec.workloads().is_empty() && others.count() >= limit as usize {
        return Err(Rejection::from(GitRejection::Stacks { limit }).into());
    }
    Ok(())
}

/// Returns the basis of the request's plan. Specs of other stacks since then do not make it outdated.
pub(crate) fn own_basis(state: &Agreed, request: &ApplyRequest) -> Option<PlanBasis> {
    let mut basis = request.expect?;
    if basis.spec.is_some_and(|planned| {
        HistoryEntry::only_other_stacks_changed_since(state.history.iter().rev(), planned, request.stack_name())
    }) {
        basis.spec = state.history.back().map(|entry| entry.revision);
    }
    Some(basis)
}
