//! The only way from a node to a backup target outside the cluster. Any server serves it, so a new leader interrupts no backup.

use std::sync::Arc;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use icefield_api::ErrorCode;
use icefield_restic::rest::{RestPath, RestRequest};
use icefield_spec::BackupTarget;
use serde::Deserialize;

use super::recovery::repository_id;
use crate::error::{ApiError, AuditedDenial};
use crate::http::app::{App, name};
use crate::http::auth::guard::audit_denial;
use crate::http::auth::sender::Sender;
use crate::http::watch::query;

/// Serves one request of restic to a node that has a task on the repository.
pub(crate) async fn serve(
    State(app): State<Arc<App>>,
    Path((node, repository)): Path<(String, String)>,
    sender: Sender,
    request: Request,
) -> Result<Response, ApiError> {
    #[derive(Deserialize)]
    struct PathQuery {
        #[serde(default)]
        path: String,
    }
    let deny = |message: String| {
        audit_denial(&app, &AuditedDenial::Forbidden(message.clone()), sender.author.clone());
        ApiError::new(ErrorCode::Forbidden, message)
    };
    let (head, body) = request.into_parts();
    let PathQuery { path } = query(&head.uri)?;
    let path = RestPath::parse(&path).ok_or_else(|| deny("the path is not one of restic's REST protocol".into()))?;
    let id = repository_id(&repository)?;
    let state = app.group.state().await;
    let granted = state.task_repository(&name(&node)?, id);
    let granted = granted.filter(|(.., record)| !matches!(record.target, BackupTarget::Node { .. }));
    let (task, access, record) =
        granted.ok_or_else(|| deny(format!("node {node} has no task for the repository {id}")))?;
    // An upload can take long, and should not keep a whole state alive.
    let record = record.clone();
    drop(state);
    let request = RestRequest::new(head.method, path, &head.headers, body);
    let response = app.backup_targets.respond(&app, task, &record, access.into(), request).await;
    response.map_err(|refusal| deny(refusal.to_string()))
}
