use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Uri};
use icefield_api::{
    ApplyRequest, ApplyResponse, ErrorBody, ErrorCode, EventKind, History, PlanBasis, PlanReport, SCHEMA, StateVersion,
    UnplacedReplica,
};
use icefield_cluster::access::Scope;
use icefield_cluster::state::{ExpectedState, Outdated, ago};
use icefield_cluster::{Applied, Command, view};
use icefield_spec::{Name, Problems, Revision, Spec, StackName, Timestamp};

use super::admission::{AdmittedSpec, admit};
use super::packages::{check_ownership, check_stored, missing_upload_errors};
use super::secrets::generate;
use super::stacks::{is_shared, merged_spec, namespace, own_basis, prepare};
use crate::blocking::may_block;
use crate::error::{ApiError, outcome_to_result, outdated};
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::headers::TRACE;
use crate::http::reading::{Encoded, Read, ReadResponse};
use crate::http::write::{JsonWrite, Write};

/// Returns the applied spec.
pub(crate) async fn spec(State(app): State<Arc<App>>, sender: Sender, uri: Uri) -> Result<Encoded<Spec>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let spec = read.state.spec.as_ref().ok_or_else(|| ApiError::not_found("no spec has been applied yet"))?;
    Ok(may_block(async { read.respond(sender.scope(&read.state).spec(spec)).encode() }).await)
}

/// Returns the history of the specs that were applied, newest first.
pub(crate) async fn history(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<History>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let entries = read.state.history.iter().rev().map(|entry| sender.scope(&read.state).history_entry(entry)).collect();
    let kept = read.state.retained_versions();
    Ok(read.respond(History { schema: SCHEMA, entries, kept, stale: read.stale }))
}

/// Returns an earlier spec of the fleet by its version in the history.
pub(crate) async fn past_spec(
    State(app): State<Arc<App>>,
    sender: Sender,
    Path(version): Path<String>,
    uri: Uri,
) -> Result<Encoded<Spec>, ApiError> {
    let number: StateVersion =
        version.parse().map_err(|_| ApiError::invalid(format!("invalid version {version:?}")))?;
    let read = Read::of(&app, &uri).await?;
    let spec = read.state.spec_of(number).ok_or_else(|| {
        let kept: Vec<String> = read.state.retained_versions().iter().map(ToString::to_string).collect();
        ApiError::not_found(format!("spec version {number} is not retained; available versions: {}", kept.join(", ")))
    })?;
    Ok(may_block(async { read.respond(sender.scope(&read.state).spec(&spec)).encode() }).await)
}

/// Returns the changes that an apply would make.
pub(crate) async fn plan(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<ApplyRequest>,
) -> Result<Json<PlanReport>, ApiError> {
    let mut request = body.parse().await?;
    prepare(&app, &mut request, &sender).await?;
    let state = app.state().await?;
    let AdmittedSpec { spec, mut report, .. } =
        admit(&app, &state, &request, (&sender, Some(&sender.author)), false).await?;
    let own = spec
        .services
        .iter()
        .filter(|(name, _)| spec.declared_by.get(*name) == request.stack_name() && sender.scope(&state).has(name));
    let sizes =
        own.filter_map(|(name, service)| Some((name.clone(), app.monitoring.sizing(&state, name, &service.unit)?)));
    report.sizes = sizes.filter(|(_, size)| size.is_notable()).collect();
    Ok(Json(report))
}

/// Applies a spec.
pub(crate) async fn apply(
    State(app): State<Arc<App>>,
    sender: Sender,
    headers: HeaderMap,
    JsonWrite(write, body): JsonWrite<ApplyRequest>,
) -> Result<Json<ApplyResponse>, ApiError> {
    apply_request(app, sender, &headers, write, body.parse().await?).await.map(Json)
}

/// Checks and plans a request with the sender's permissions, and replicates it.
pub(super) async fn apply_request(
    app: Arc<App>,
    sender: Sender,
    headers: &HeaderMap,
    write: Write,
    mut request: ApplyRequest,
) -> Result<ApplyResponse, ApiError> {
    /// The maximum number of planning attempts. The state may change concurrently.
    const MAX_ATTEMPTS: usize = 10;
    let started = app.clock.now();
    let parent = headers.get(TRACE).and_then(|value| value.to_str().ok()?.parse().ok());
    prepare(&app, &mut request, &sender).await?;
    let state = app.state().await?;
    // A plan comes before the upload, so only these two checks are not part of it.
    check_ownership(&app, &state, &sender, &request.spec)?;
    check_stored(&app, &request.spec).await?;
    let namespaces = state.with_environments(sender.author.namespaces.clone(), namespace(&request).as_ref());
    if !namespaces.is_empty() {
        // A tenant's invalid spec never gets the lock: finding many problems takes long.
        merged_spec(&state, &request, write.author().as_ref())?;
    }
    // Each apply invalidates the checks of all others, so many concurrent teams would exhaust their attempts.
    let _apply_guard = if is_shared(&state, &request) { Some(app.apply_lock.lock().await) } else { None };
    let mut turn = 0;
    loop {
        turn += 1;
        let state = app.state().await?;
        let expect = own_basis(&state, &request);
        let first = app.previous_outcome(&write, &state);
        let AdmittedSpec { spec, report: mut plan, declared_replicas } =
            admit(&app, &state, &request, (&sender, write.author().as_ref()), first.is_some()).await?;
        let revision = spec.revision();
        let trace = app.monitoring.traces.begin((&state, &spec), &plan, parent, started);
        let is_current = expect.is_none_or(|expect| expect.spec == state.history.back().map(|entry| entry.revision));
        let applied = match first {
            Some(first) => first,
            None => {
                if state.spec.as_deref() != Some(&*spec) {
                    check_plan(&state, sender.scope(&state), expect.as_ref(), &plan, app.clock.now())?;
                }
                if !plan.unplaced.is_empty() && !request.allow_unplaced {
                    return Err(unplaced(&plan).into());
                }
                // This comes after the checks, so that a rejected spec leaves no secrets behind.
                let missing = state.secrets_to_generate(&spec, &namespaces, request.stack_name());
                if !missing.is_empty() && is_current && turn < MAX_ATTEMPTS {
                    generate(&app, &state, missing, request.stack_name().map(StackName::team), &sender.author).await?;
                    continue;
                }
                // The state checks this once more, because something may change in between.
                let basis = |expect: &PlanBasis| expect.plan.map(|_| state.basis);
                let asked = expect.map(|expect| ExpectedState { spec: expect.spec, basis: basis(&expect) });
                let expect = asked.or_else(|| expected_state(&state, &spec, &namespaces, is_shared(&state, &request)));
                let at = app.clock.now();
                match (state.outdated(at, &spec, expect), request.stack.clone()) {
                    (Some(outdated), _) => Applied::Outdated(outdated),
                    (None, Some(stack)) => {
                        let spec = Arc::new(request.spec.clone());
                        app.propose_write(&write, Command::Declare { at, stack, spec, expect }).await?
                    }
                    (None, None) => {
                        // The Raft log gets the file's replica counts, not manual overrides.
                        let mut spec = spec.into_spec();
                        set_replica_counts(&mut spec, &declared_replicas);
                        let spec = Box::new(spec.into_stack(None));
                        app.propose_write(&write, Command::Apply { at, spec, expect }).await?
                    }
                }
            }
        };
        let again = match &applied {
            Applied::Outdated(Outdated::Basis) => true,
            // Another spec was applied between the checks and the command. The next attempt finds out if that matters.
            Applied::Outdated(Outdated::Spec(_)) => is_current,
            _ => false,
        };
        if again && turn < MAX_ATTEMPTS {
            continue;
        }
        let version = outcome_to_result(redact(applied, &namespaces))?;
        let trace =
            trace.map(|trace| trace.start(&app.monitoring, revision, write.author().map(|author| author.actor)));
        view::omit_unchanged_placement(&mut plan);
        return Ok(ApplyResponse { schema: SCHEMA, revision, version, report: plan, trace });
    }
}

/// Omits for a tenant what was applied since its plan, which names other tenants' users and services.
fn redact(applied: Applied, namespaces: &BTreeSet<Name>) -> Applied {
    match applied {
        Applied::Outdated(Outdated::Spec(_)) if !namespaces.is_empty() => Applied::Outdated(Outdated::Spec(Vec::new())),
        other => other,
    }
}

/// Sets the replica counts of the services in `spec`, in order.
fn set_replica_counts(spec: &mut Spec, numbers: &[u32]) {
    for (service, number) in spec.services.values_mut().zip(numbers) {
        service.replicas = *number;
    }
}

/// Returns the spec that must still be current when the command is applied, if the checks above depend on it.
fn expected_state(
    state: &icefield_cluster::State,
    spec: &Spec,
    namespaces: &BTreeSet<Name>,
    is_shared: bool,
) -> Option<ExpectedState> {
    let depends = is_shared || !namespaces.is_empty() || !spec.excessive_priorities(None).is_empty();
    let applied_spec = state.history.back().map(|entry| entry.revision);
    depends.then_some(ExpectedState { spec: applied_spec, basis: None })
}

/// Rejects a plan that would be different now, and says what has happened since it was made.
fn check_plan(
    state: &icefield_cluster::State,
    scope: Scope<'_>,
    expect: Option<&PlanBasis>,
    plan: &PlanReport,
    now: Timestamp,
) -> Result<(), ApiError> {
    /// The maximum number of events in the response.
    const MAX_EVENTS: usize = 10;
    // If another spec is applied, the state itself rejects the command.
    let is_applied = |expect: &&PlanBasis| state.history.back().map(|entry| entry.revision) == expect.spec;
    let Some(expect) = expect.filter(is_applied) else { return Ok(()) };
    let differs = |hash: &Revision| *hash != plan.hash();
    if !expect.plan.as_ref().is_some_and(differs) {
        return Ok(());
    }
    let matters = |kind| matches!(kind, EventKind::Node | EventKind::Placement | EventKind::Rollout);
    let since = state.events.iter().rev().take_while(|event| event.number > expect.event);
    let since = since.filter(|event| matters(event.kind()) && scope.has_event(event)).take(MAX_EVENTS);
    let mut lines: Vec<String> =
        since.map(|event| format!("{}: {} ({})", event.subject(), event.message(), ago(now, event.at))).collect();
    lines.reverse();
    Err(outdated("the nodes or the placement have changed", lines))
}

/// Checks a spec in which `part` has changed, without regard to the state. Its templates must have been checked.
pub(crate) fn validate_spec(spec: Spec, part: Option<&StackName>) -> Result<Spec, ApiError> {
    invalid(&spec.validate_stack_change(part))?;
    invalid(&missing_upload_errors(&spec))?;
    Ok(spec)
}

/// Rejects a spec that has problems.
pub(crate) fn invalid(problems: &Problems) -> Result<(), ApiError> {
    if problems.is_empty() {
        return Ok(());
    }
    let message = match problems.count() {
        1 => "the spec has 1 error".to_owned(),
        count => format!("the spec has {count} errors"),
    };
    Err(ErrorBody { code: ErrorCode::InvalidSpec, message, details: problems.lines() }.into())
}

/// Returns the error that lists the replicas that would fit on no node, with the reasons.
pub(crate) fn unplaced(report: &PlanReport) -> ErrorBody {
    const MAX_SHOWN: usize = 20;
    let message = match report.unplaced.len() {
        1 => "1 replica cannot be placed".to_owned(),
        count => format!("{count} replicas cannot be placed"),
    };
    // Successive replicas that fit on no node for the same reasons share a line.
    let alike = |a: &UnplacedReplica, b: &UnplacedReplica| {
        a.service == b.service && a.index.is_followed_by(b.index) && a.reasons == b.reasons
    };
    let line = |neighbours: &[UnplacedReplica]| {
        let [first, rest @ ..] = neighbours else { return String::new() };
        let which = match rest.last() {
            Some(last) => format!("{}/{} to {}/{}", first.service, first.index, last.service, last.index),
            None => format!("{}/{}", first.service, first.index),
        };
        let reasons = first.reasons.iter().map(|reason| match reason.fix.as_str() {
            "" => format!("{} excludes {} nodes", reason.rule, reason.nodes),
            fix => format!("{} excludes {} nodes ({fix})", reason.rule, reason.nodes),
        });
        format!("{which}: {}", reasons.collect::<Vec<_>>().join("; "))
    };
    let mut lines = report.unplaced.chunk_by(alike).map(line);
    let mut details: Vec<String> = lines.by_ref().take(MAX_SHOWN).collect();
    match lines.count() {
        0 => {}
        more => details.push(format!("… and {more} more lines like these")),
    }
    ErrorBody { code: ErrorCode::Unplaced, message, details }
}
