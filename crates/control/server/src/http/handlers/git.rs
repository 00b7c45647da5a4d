//! The operations of the git endpoints: users, the host key, repositories and GitOps sources.

use std::io::Read as _;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use icefield_api::{
    ErrorCode, EventKind, GitCertificate, GitCertificateRequest, GitCredential, GitUser, GitopsSource,
    GitopsSourceRequest, GitopsSources, GitopsStatus, HostKeySeed, Repositories, Repository, RepositoryChange,
    RepositoryStep, SCHEMA, SSO_USER_PREFIX, SecretValue, SyncOutcome, SyncReport, SyncResponse, SyncStep,
};
use icefield_cluster::access::{Caller, Credentials};
use icefield_cluster::state::{Rejection, SecretId, SecretStep, VALIDITY};
use icefield_cluster::{Command, State as Agreed};
use icefield_spec::{GIT_HOST_KEY, RepositoryName, StackName, is_reserved_secret};

use super::enroll::{invalid_csr, no_signer, no_trust};
use super::secrets::secret_name;
use super::stacks::check_variables;
use crate::context::key_to_seal_with;
use crate::error::{ApiError, outcome_to_result, vault_error};
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::write::JsonWrite;

/// Returns the user that a key or a token belongs to.
pub(crate) async fn identify(
    State(app): State<Arc<App>>,
    body: JsonBody<GitCredential>,
) -> Result<Json<GitUser>, ApiError> {
    let state = app.state().await?;
    let now = app.clock.now();
    let found = match body.parse().await? {
        GitCredential::SshKey(key) => {
            state.trust.users.iter().find(|(_, user)| user.ssh_keys.contains(&key) && user.is_valid(now))
        }
        GitCredential::Token(token) => token.text().and_then(|token| state.trust.user(&token.parse().ok()?, now).ok()),
    };
    let (name, user) = found
        .ok_or_else(|| ApiError::not_found("this SSH key or token does not belong to a user with a valid token"))?;
    Ok(Json(GitUser { name: name.clone(), role: user.role, namespaces: user.namespaces.clone() }))
}

/// Returns the secret of the host key, and creates it if there is none.
pub(crate) async fn host_key(State(app): State<Arc<App>>) -> Result<Json<HostKeySeed>, ApiError> {
    let id = SecretId { namespace: None, name: secret_name(GIT_HOST_KEY)? };
    // Endpoints that start together must get the same one.
    let _apply_guard = app.apply_lock.lock().await;
    let key = key_to_seal_with(&app).await?;
    if let Some((_, version)) = app.state().await?.secrets.newest(&id) {
        return Ok(Json(HostKeySeed { seed: key.open(&id.to_string(), &version.sealed).map_err(vault_error)? }));
    }
    let mut bytes = vec![0; 32];
    let random = std::fs::File::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut bytes));
    random.map_err(|error| ApiError::new(ErrorCode::Internal, format!("cannot generate random bytes: {error}")))?;
    let seed = SecretValue::from(bytes);
    let sealed = key.seal(&id.to_string(), &seed).map_err(vault_error)?;
    let step = SecretStep::Set { id, sealed, team: None, by: "a git endpoint".into() };
    outcome_to_result(app.group.propose(Command::Secret { at: app.clock.now(), step }).await?)?;
    Ok(Json(HostKeySeed { seed }))
}

/// Issues the HTTPS certificate of a git endpoint. It lasts as long as that of a server, with which the endpoint renews it.
pub(crate) async fn certificate(
    State(app): State<Arc<App>>,
    body: JsonBody<GitCertificateRequest>,
) -> Result<Json<GitCertificate>, ApiError> {
    let GitCertificateRequest { request } = body.parse().await?;
    let state = app.state().await?;
    let signer = app.vault.signer(&state).map_err(no_signer)?.ok_or_else(no_trust)?;
    let certificate = signer.issue_for_git(&request, VALIDITY, app.clock.now()).map_err(invalid_csr)?;
    Ok(Json(GitCertificate { certificate }))
}

/// Returns the repositories of the sender's namespaces.
pub(crate) async fn repositories(State(app): State<Arc<App>>, sender: Sender) -> Result<Json<Repositories>, ApiError> {
    let state = app.state().await?;
    let own = state.repositories.iter().filter(|(name, _)| sender.author.check_team(Some(&name.team)).is_ok());
    let repositories = own.map(|(name, repository)| (name.clone(), Repository::clone(repository))).collect();
    Ok(Json(Repositories { schema: SCHEMA, repositories }))
}

/// Returns a repository of the sender's namespaces.
pub(crate) async fn repository(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    sender: Sender,
) -> Result<Json<Repository>, ApiError> {
    let name = own_repository(&name, &sender)?;
    Ok(Json(found(&*app.state().await?, &name)))
}

/// Executes one step of a git push.
pub(crate) async fn change(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<RepositoryChange>,
) -> Result<Json<Repository>, ApiError> {
    // Endpoints trust the packs of a repository, because one of them has checked each.
    if sender.presented == Credentials::Nothing {
        return Err(ApiError::new(ErrorCode::Forbidden, "a repository can only be changed with `git push`"));
    }
    let name = own_repository(&name, &sender)?;
    let change: RepositoryChange = body.parse().await?;
    let is_move = matches!(change.step, RepositoryStep::Move { .. });
    let command = Command::Repository { at: app.clock.now(), name: name.clone(), by: sender.author.actor, change };
    // Only the moves of branches are worth an entry in the audit log.
    if is_move {
        app.change(&write, command).await?
    } else {
        outcome_to_result(app.group.propose(command).await?)?
    };
    Ok(Json(found(&*app.group.state().await, &name)))
}

fn own_repository(name: &str, sender: &Sender) -> Result<RepositoryName, ApiError> {
    let name: RepositoryName = name.parse().map_err(|error| ApiError::invalid(format!("{error}")))?;
    sender.author.check_team(Some(&name.team)).map_err(Rejection::from)?;
    Ok(name)
}

fn found(state: &Agreed, name: &RepositoryName) -> Repository {
    state.repositories.get(name).map(|repository| Repository::clone(repository)).unwrap_or_default()
}

/// Returns the GitOps sources: all for a server, and those of their namespaces for users.
pub(crate) async fn sources(State(app): State<Arc<App>>, sender: Sender) -> Result<Json<GitopsSources>, ApiError> {
    Ok(Json(visible_sources(&app, &*app.state().await?, &sender)))
}

fn visible_sources(app: &App, state: &Agreed, sender: &Sender) -> GitopsSources {
    let is_visible = |status: &&GitopsStatus| {
        let team = status.stack.as_ref().map(StackName::team);
        !matches!(sender.caller, Caller::Node(_)) && sender.author.check_team(team).is_ok()
    };
    GitopsSources {
        schema: SCHEMA,
        now: app.clock.now(),
        sources: state.gitops_sources.iter().filter(is_visible).cloned().collect(),
    }
}

/// Creates, updates or removes a GitOps source.
pub(crate) async fn set_gitops_source(
    State(app): State<Arc<App>>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<GitopsSourceRequest>,
) -> Result<Json<GitopsSources>, ApiError> {
    let request: GitopsSourceRequest = body.parse().await?;
    request.source.as_ref().map_or(Ok(()), check_source)?;
    let user = match &sender.caller {
        Caller::User { name, .. } if request.source.is_some() && name.as_str().starts_with(SSO_USER_PREFIX) => {
            let message = "a GitOps source syncs with your permissions, which expire with this session; use a token from `icefield auth token \
             create`";
            return Err(ApiError::new(ErrorCode::Forbidden, message));
        }
        Caller::User { name, .. } => Some(name.clone()),
        _ => None,
    };
    app.change(&write, Command::SetGitopsSource { at: app.clock.now(), user, change: request }).await?;
    Ok(Json(visible_sources(&app, &*app.group.state().await, &sender)))
}

fn check_source(source: &GitopsSource) -> Result<(), ApiError> {
    check_variables(&source.variables)?;
    if source.interval < GitopsSource::MIN_INTERVAL {
        return Err(ApiError::invalid(format!(
            "the sync interval must be at least {}; use a webhook for faster syncs",
            GitopsSource::MIN_INTERVAL
        )));
    }
    if source.review.as_ref() == Some(&source.branch) {
        return Err(ApiError::invalid("the review branch must differ from the source branch"));
    }
    let is_part = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
    if !source.directory.is_empty() && !source.directory.split('/').all(is_part) {
        return Err(ApiError::invalid(
            "invalid directory: must be a relative path within the repository, like deploy/shop",
        ));
    }
    Ok(())
}

/// Executes a step of a GitOps sync.
pub(crate) async fn step_sync(
    State(app): State<Arc<App>>,
    body: JsonBody<SyncStep>,
) -> Result<Json<SyncResponse>, ApiError> {
    let mut step: SyncStep = body.parse().await?;
    let before = app.state().await?;
    let at = app.clock.now();
    let mut response = SyncResponse { status: None, credentials: None };
    let mut notes = Vec::new();
    match &mut step {
        // Webhooks are unauthenticated, so only a call that changes something may reach the Raft log.
        SyncStep::Wake { hook } => match before.gitops_sources.iter().find(|status| status.source.hook == *hook) {
            None => return Err(ApiError::not_found("webhook not found")),
            Some(status) if status.due <= at => return Ok(Json(response)),
            Some(_) => {}
        },
        SyncStep::Claim { .. } => {}
        SyncStep::Report { stack, report, .. } => {
            report.details.truncate(SyncReport::MAX_DETAILS);
            report.at = at;
            notes.extend(before.gitops_source(stack.as_ref()).and_then(|status| sync_event(status, report)));
        }
    }
    let claimed = if let SyncStep::Claim { stack, .. } = &step { Some(stack.clone()) } else { None };
    outcome_to_result(app.group.propose(Command::Round { at, step }).await?)?;
    if !notes.is_empty() {
        app.group.propose(Command::Note { at, notes }).await?;
    }
    let state = app.group.state().await;
    if let Some(status) = claimed.and_then(|stack| state.gitops_source(stack.as_ref())) {
        response = SyncResponse { credentials: credentials(&app, &state, status)?, status: Some(status.clone()) };
    }
    Ok(Json(response))
}

/// Decrypts the credentials of a GitOps source; `None` if it needs none, or the secret is missing.
fn credentials(app: &App, state: &Agreed, status: &GitopsStatus) -> Result<Option<SecretValue>, ApiError> {
    let Some(name) = status.source.credentials.clone().filter(|name| !is_reserved_secret(name)) else {
        return Ok(None);
    };
    let id = SecretId { namespace: status.stack.as_ref().map(|stack| stack.team().clone()), name };
    let (Some((_, version)), Some(key)) =
        (state.secrets.newest(&id), app.vault.cluster_key(state).map_err(vault_error)?)
    else {
        return Ok(None);
    };
    key.open(&id.to_string(), &version.sealed).map(Some).map_err(vault_error)
}

/// Returns the event for a sync whose outcome has changed.
fn sync_event(status: &GitopsStatus, report: &SyncReport) -> Option<(EventKind, String, String)> {
    let is_same = |last: &SyncReport| {
        let was = if last.outcome == SyncOutcome::Healed { SyncOutcome::InSync } else { last.outcome };
        (was, &last.fetched) == (report.outcome, &report.fetched)
    };
    if status.report.as_ref().is_some_and(is_same) {
        return None;
    }
    let subject = status.stack.as_ref().map_or_else(|| "fleet".into(), ToString::to_string);
    let commit = report.fetched.as_ref().map_or_else(String::new, |commit| format!(" at {}", commit.short()));
    let reason = report.details.first().map_or_else(String::new, |line| format!(": {}", line.as_str()));
    let message = format!("{}{commit}: {}{reason}", status.source.describe_ref(), report.outcome.label());
    Some((EventKind::Note, format!("gitops {subject}"), message))
}
