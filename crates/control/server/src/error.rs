use axum::Json;
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use icefield_api::{ErrorBody, ErrorCode, NodeCondition, NodeConditionKind, StateVersion};
use icefield_cluster::state::{Outdated, Rejection};
use icefield_raft::ProposeError;

use icefield_cluster::Applied;

use icefield_secrets::VaultError;

/// Marks a response as retryable: the server was not the leader, or lost leadership during the request. The idempotency key makes a retry
/// safe. The value says whether the request may have been applied already.
const RETRY: HeaderName = HeaderName::from_static("icefield-retry");
const NOT_APPLIED: HeaderValue = HeaderValue::from_static("not-applied");
const MAYBE_APPLIED: HeaderValue = HeaderValue::from_static("maybe-applied");

/// An error response.
#[derive(Debug)]
pub(crate) struct ApiError {
    body: ErrorBody,
    retry: Option<HeaderValue>,
}

impl ApiError {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        ErrorBody::new(code, message).into()
    }

    pub(crate) fn message(&self) -> &str {
        &self.body.message
    }

    /// Returns the failure as data, for another server to pass on.
    pub(crate) fn into_body(self) -> ErrorBody {
        self.body
    }

    /// Rejects a malformed request.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, message)
    }

    /// Reports that the requested thing does not exist.
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::NotFound, message)
    }

    /// Sheds a request because this server is overloaded; `why` names the exhausted resource.
    pub(crate) fn overloaded(why: impl std::fmt::Display) -> Self {
        Self::new(ErrorCode::Overloaded, format!("server overloaded: {why}; try again in a moment"))
    }

    /// Rejects a request because this server is shutting down. The client may try another.
    pub(crate) fn shutting_down() -> Self {
        Self::new(ErrorCode::Unavailable, "this server is shutting down; try another one")
    }

    /// Rejects a request because this server is not the leader. The client may try another.
    pub(crate) fn not_leader() -> Self {
        let body = ErrorBody::new(ErrorCode::Unavailable, "the cluster currently has no leader; try again");
        Self { body, retry: Some(NOT_APPLIED) }
    }

    /// Rejects a request after a prolonged time without a leader, listing the `unreachable` servers.
    pub(crate) fn leaderless(unreachable: &[String]) -> Self {
        let mut failure = Self::not_leader();
        if !unreachable.is_empty() {
            let names = unreachable.join(", ");
            let verb = if unreachable.len() == 1 { "does" } else { "do" };
            failure.body.message = format!(
                "the cluster has no leader: {names} {verb} not respond, and a quorum needs more than half of the servers"
            );
        }
        failure
    }

    /// Reports that the request may or may not have been executed. `conditions` are the known problems of servers.
    pub(crate) fn unknown(conditions: &[NodeCondition]) -> Self {
        let why = match conditions {
            [] => "quorum may be lost".to_owned(),
            conditions => conditions.iter().filter_map(reason).collect::<Vec<_>>().join(", "),
        };
        let message = format!(
            "timed out waiting for the change to commit: {why}; it may or may not have been applied. Check the status before you \
             retry (API clients can retry safely with the same idempotency key)"
        );
        Self { body: ErrorBody::new(ErrorCode::Unavailable, message), retry: Some(MAYBE_APPLIED) }
    }
}

/// Describes how a server's condition prevents a commit. Returns `None` if it does not.
fn reason(condition: &NodeCondition) -> Option<String> {
    let server = condition.machine.name();
    match &condition.kind {
        NodeConditionKind::Unreachable => Some(format!("server {server} is unreachable")),
        NodeConditionKind::FullDisk(disk) => Some(format!("the disk of server {server} is nearly full ({disk})")),
        NodeConditionKind::CertificateExpiring { .. }
        | NodeConditionKind::RunawayClock { .. }
        | NodeConditionKind::UnreadableConfig { .. } => None,
    }
}

/// Returns true if the request that got this response may be sent again.
pub(crate) fn is_retryable(headers: &HeaderMap) -> bool {
    headers.contains_key(RETRY)
}

/// Returns true if the request may be sent again, but may have been executed already.
pub(crate) fn is_maybe_applied(headers: &HeaderMap) -> bool {
    headers.get(RETRY) == Some(&MAYBE_APPLIED)
}

impl From<ErrorBody> for ApiError {
    fn from(body: ErrorBody) -> Self {
        Self { body, retry: None }
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection.code(), rejection.to_string())
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader => Self::not_leader(),
            ProposeError::Unknown => Self::unknown(&[]),
            ProposeError::Overloaded => {
                Self::new(ErrorCode::Overloaded, "the leader has too many pending writes; try again in a moment")
            }
            ProposeError::Unconfirmed => Self::new(
                ErrorCode::Unavailable,
                "cannot serve a consistent read without a quorum; check that the servers are running and can reach each other",
            ),
            ProposeError::Full(full) => Self::new(ErrorCode::ReadOnly, full.to_string()),
            ProposeError::Stopped(reason) => {
                Self::new(ErrorCode::Unavailable, format!("this server is stopping: {reason}"))
            }
        }
    }
}

/// Copies the retry header from another server's response to the forwarded `response`.
pub(crate) fn retry_marker(from: &HeaderMap, response: &mut HeaderMap) {
    if let Some(mark) = from.get(RETRY) {
        response.insert(RETRY, mark.clone());
    }
}

/// Marks a response for the audit log, with the reason.
#[derive(Debug, Clone)]
pub(crate) enum AuditedDenial {
    /// The sender may not make the request.
    Forbidden(String),
    /// The request's content is invalid.
    Invalid(String),
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        if self.body.code == ErrorCode::Internal {
            tracing::error!(throttled = true, error = self.body.message, "a request failed");
        }
        let rejection = match self.body.code {
            ErrorCode::Forbidden => Some(AuditedDenial::Forbidden(self.body.message.clone())),
            ErrorCode::InvalidSpec | ErrorCode::TooLarge => Some(AuditedDenial::Invalid(self.body.message.clone())),
            // The message may quote the body, and that may be a secret.
            ErrorCode::Invalid => Some(AuditedDenial::Invalid("the request is malformed".into())),
            _ => None,
        };
        let status = StatusCode::from_u16(self.body.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let overloaded = self.body.code == ErrorCode::Overloaded;
        let mut response = (status, Json(self.body)).into_response();
        if let Some(retry) = self.retry {
            response.headers_mut().insert(RETRY, retry);
        }
        if let Some(rejection) = rejection {
            response.extensions_mut().insert(rejection);
        }
        if overloaded {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(RETRY_AFTER_SECONDS));
        }
        response
    }
}

/// The `Retry-After` value for shed requests, in seconds.
const RETRY_AFTER_SECONDS: u32 = 1;

/// Converts the outcome of a command into the state's version, or into the failure that the client gets.
pub(crate) fn outcome_to_result(applied: Applied) -> Result<StateVersion, ApiError> {
    match applied {
        Applied::Done(version) | Applied::Unchanged(version) => Ok(version),
        Applied::Rejected(rejection) => Err(rejection.into()),
        Applied::Outdated(Outdated::Spec(details)) => Err(outdated("another spec was applied", details)),
        Applied::Outdated(Outdated::Basis) => Err(outdated("the nodes or the placement have changed", Vec::new())),
        Applied::KeyReused => Err(ApiError::new(
            ErrorCode::KeyReused,
            "this idempotency key was already used for a different request; use a unique key per request",
        )),
    }
}

/// Rejects a plan that no longer matches what would happen.
pub(crate) fn outdated(what: &str, details: Vec<String>) -> ApiError {
    let message = format!("the plan is out of date: {what} since it was created; nothing was changed, plan again");
    ErrorBody { code: ErrorCode::PlanOutdated, message, details }.into()
}

pub(crate) fn vault_error(error: VaultError) -> ApiError {
    match error {
        VaultError::DecryptionFailed => ApiError::new(
            ErrorCode::Unavailable,
            "this server has not received the secrets encryption key from its peers yet; try again in a moment",
        ),
        VaultError::Lost | VaultError::Corrupt | VaultError::NoRandomness => {
            ApiError::new(ErrorCode::Internal, format!("cannot access a secret: {error}"))
        }
    }
}
