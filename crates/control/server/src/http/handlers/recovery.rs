//! The recovery key, the credentials of repositories, and the backups of the control plane.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use icefield_api::{
    ClusterBackupKind, ClusterBackupStatus, Done, ErrorCode, ExportedRecoveryKey, RepositoryCredentials, Role, SCHEMA,
    TaskCredentials,
};
use icefield_cluster::Command;
use icefield_cluster::access::Caller;
use icefield_cluster::state::DisasterRecoveryStep;
use icefield_plan::RepositoryId;
use icefield_secrets::RecoveryKey;

use crate::context::{credentials, key_to_seal_with};
use crate::error::{ApiError, AuditedDenial, outcome_to_result, vault_error};
use crate::http::app::{App, name};
use crate::http::auth::guard::audit_denial;
use crate::http::auth::sender::Sender;
use crate::http::write::{JsonWrite, Write};
use crate::secrets::member_names;

/// Returns the recovery key, once the audit log has the request.
pub(crate) async fn export_key(
    State(app): State<Arc<App>>,
    sender: Sender,
) -> Result<Json<ExportedRecoveryKey>, ApiError> {
    key_to_seal_with(&app).await?;
    let key = app.vault.recovery_key(&*app.group.state().await).map_err(vault_error)?;
    app.audit(sender.author.facts(None, "done".into())).await?;
    let step = DisasterRecoveryStep::KeyExported(key.id());
    outcome_to_result(app.group.propose(Command::DisasterRecovery { at: app.clock.now(), step }).await?)?;
    Ok(Json(ExportedRecoveryKey { schema: SCHEMA, key: key.reveal().as_bytes().to_vec().into() }))
}

/// Replaces the recovery key. The client has generated and saved the new one, so that no backup depends on a key that nobody has.
pub(crate) async fn rotate_key(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<ExportedRecoveryKey>,
) -> Result<Json<Done>, ApiError> {
    let text = body.parse().await?.key;
    let key =
        RecoveryKey::parse(text.text().unwrap_or_default()).map_err(|error| ApiError::invalid(error.to_string()))?;
    key_to_seal_with(&app).await?;
    let state = app.state().await?;
    if state.secrets.key.as_ref().is_none_or(|current| current.recovery.id != key.id()) {
        let step = app.vault.change_keys(&state, &member_names(&app.group), Some(key)).map_err(vault_error)?;
        app.change(&write, Command::Secret { at: app.clock.now(), step }).await?;
    }
    Ok(Json(Done { schema: SCHEMA }))
}

/// Returns the password of a repository to a node that has a task on it, once the audit log has the request.
pub(crate) async fn task_credentials(
    State(app): State<Arc<App>>,
    Path((node, repository)): Path<(String, String)>,
    sender: Sender,
) -> Result<Json<TaskCredentials>, ApiError> {
    let id = repository_id(&repository)?;
    let state = app.state().await?;
    let Some((subject, record)) = state.task_repository(&name(&node)?, id).and_then(|_| state.backups.repository(id))
    else {
        let message = format!("node {node} has no task for the repository {id}");
        audit_denial(&app, &AuditedDenial::Forbidden(message.clone()), sender.author);
        return Err(ApiError::not_found(message));
    };
    key_to_seal_with(&app).await?;
    let key = app.vault.recovery_key_of(&*app.group.state().await, record.key_generation).map_err(vault_error)?;
    app.audit_credentials(&sender.author, vec![format!("the backup password of {} ({id})", subject.owner)]).await?;
    Ok(Json(TaskCredentials { schema: SCHEMA, password: key.password(&id.to_string()) }))
}

/// Returns the credentials of a repository to a user, once the audit log has the request.
pub(crate) async fn reveal_credentials(
    State(app): State<Arc<App>>,
    Path(repository): Path<String>,
    sender: Sender,
) -> Result<Json<RepositoryCredentials>, ApiError> {
    let state = app.state().await?;
    let (subject, record) = state
        .backups
        .repository(repository_id(&repository)?)
        .filter(|(subject, _)| sender.scope(&state).has(&subject.owner.service))
        .ok_or_else(|| ApiError::not_found(format!("repository {repository} not found")))?;
    // The target's secrets could also delete the repositories of others.
    let is_admin = matches!(sender.caller, Caller::Local | Caller::User { role: Role::Admin, .. });
    let secrets = if is_admin { record.target.secret_names() } else { Vec::new() };
    let credentials = credentials(
        &app,
        (&repository, record.key_generation),
        &record.target,
        secrets,
        record.secrets_namespace.as_ref(),
    )
    .await?;
    app.audit(sender.author.facts(None, format!("read the backup credentials of {}", subject.owner))).await?;
    Ok(Json(credentials))
}

pub(super) fn repository_id(text: &str) -> Result<RepositoryId, ApiError> {
    text.parse::<RepositoryId>().map_err(|error| ApiError::invalid(error.to_string()))
}

/// Returns the state of the control plane's backups.
pub(crate) async fn status(State(app): State<Arc<App>>) -> Result<Json<ClusterBackupStatus>, ApiError> {
    let status = app.state().await?.cluster_backup.as_ref().map(|record| record.status.clone());
    status.map(Json).ok_or_else(|| {
        ApiError::not_found(
            "the control plane has no backup target; declare one with cluster(backup = …), or back up to a file",
        )
    })
}

/// Queues a backup of the control plane, or a test restore.
pub(crate) async fn request(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<ClusterBackupKind>,
) -> Result<Json<ClusterBackupStatus>, ApiError> {
    let step = DisasterRecoveryStep::Request(body.parse().await?);
    if app.state().await?.is_provisional() {
        let message = "this cluster was restored, and does not write to its backups yet; `icefield status` shows what it waits for";
        return Err(ApiError::new(ErrorCode::Conflict, message));
    }
    app.change(&write, Command::DisasterRecovery { at: app.clock.now(), step }).await?;
    status(State(app)).await
}

/// Ends the standby of a restored cluster.
pub(crate) async fn promote(State(app): State<Arc<App>>, write: Write) -> Result<Json<Done>, ApiError> {
    app.change(&write, Command::DisasterRecovery { at: app.clock.now(), step: DisasterRecoveryStep::Promote }).await?;
    Ok(Json(Done { schema: SCHEMA }))
}
