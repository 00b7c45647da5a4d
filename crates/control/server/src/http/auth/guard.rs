use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use icefield_api::{BodySize, ErrorBody, Operation, RequestKind, TrustRevisions};
use icefield_cluster::State as Agreed;
use icefield_cluster::access::{Caller, Credentials, Denied, Peer, allows};
use icefield_cluster::state::Author;
use icefield_pki::Identity;

use super::long_request::LongRequest;
use super::sender::Sender;
use super::{pins, token_expiry};
use crate::error::{ApiError, AuditedDenial};
use crate::http::app::App;
use crate::http::fairness::admission::BodyBudget;
use crate::http::handler::Route;
use crate::http::headers::{FORWARDED_HEADER, ORIGINAL_SENDER_HEADER};
use crate::http::peer::dispatch::dispatch;
use crate::http::reading::is_stale;

/// The entry point of every API request. Unless the operation is public, a request without credentials is rejected before its body is
/// buffered. Every response carries the trust bundle's revision.
///
/// From here, a request goes to [`dispatch`], which finds the leader, and there to [`guard`], which checks the
/// permission.
pub(crate) async fn handle_request(app: Arc<App>, route: &Route, request: Request) -> Response {
    let shows_nothing =
        peer(request.extensions()).presented == Credentials::Nothing && token(request.headers()).is_none();
    let authorization = request.headers().get(AUTHORIZATION).cloned();
    let nobody = Caller::Anonymous("the request has neither a token nor a certificate");
    let admitted = if shows_nothing { allows(&nobody, route.operation.access, None) } else { Ok(()) };
    let mut response = match admitted {
        Ok(()) => dispatch(&app, route, request).await,
        Err(denied) => ApiError::from(denied).into_response(),
    };
    if let Some(mark) = app.group.state().await.trust.mark {
        let revisions = [(TrustRevisions::HEADER, Some(mark.bundle)), (TrustRevisions::REVOKED_HEADER, mark.revoked)];
        for (header, revision) in revisions {
            if let Some(value) = revision.and_then(|revision| HeaderValue::from_str(&revision.to_string()).ok()) {
                response.headers_mut().insert(HeaderName::from_static(header), value);
            }
        }
    }
    if let Some(token) = authorization.as_ref().and_then(bearer) {
        token_expiry::add_header(&app, token, response.headers_mut()).await;
    }
    response
}

/// Authorizes a request and passes it to its handler.
pub(crate) async fn guard(app: &Arc<App>, route: &Route, request: Request) -> Response {
    let operation = route.operation;
    let (mut parts, body) = request.into_parts();
    match admit(app, operation, &parts).await {
        Ok(sender) => {
            let long_request = LongRequest::new(app, operation, &parts, &sender);
            // Some writes are denied only later, because authorization depends on their content. Those denials are audited too, even when a
            // plan hits them first.
            let is_audited =
                operation.is_write || matches!(operation.kind, RequestKind::Session | RequestKind::Compute);
            let is_user = matches!(sender.caller, Caller::User { .. });
            let author = (is_audited || is_user).then(|| sender.author.clone());
            parts.extensions.insert(sender);
            let answer = route.run(app, Request::from_parts(parts, body));
            let answer = match long_request {
                Some(long_request) => Box::pin(long_request.respond(answer)).await,
                None => answer.await,
            };
            match author.zip(answer.extensions().get()) {
                Some((author, rejection @ AuditedDenial::Forbidden(_))) => audit_denial(app, rejection, author),
                Some((author, rejection)) if is_audited && is_user => audit_denial(app, rejection, author),
                _ => {}
            }
            answer
        }
        Err(failure) => failure.into_response(),
    }
}

/// Picks the memory budget for the body of a request. Unknown senders share a small budget, and may
/// only send small bodies. To send a larger one, a sender must be known in the confirmed state, which may be newer than
/// this server's own.
pub(crate) async fn body_budget(
    app: &Arc<App>,
    operation: &'static Operation,
    parts: &Parts,
    known: bool,
) -> Result<BodyBudget, ApiError> {
    if !known && operation.body != BodySize::Small {
        admit(app, operation, parts).await?;
    }
    Ok(match operation.kind {
        _ if !known && operation.body == BodySize::Small => BodyBudget::Unauthenticated,
        RequestKind::Heartbeat => BodyBudget::Agents,
        _ => BodyBudget::Known,
    })
}

async fn admit(app: &Arc<App>, operation: &'static Operation, parts: &Parts) -> Result<Sender, ApiError> {
    let state = app.group.state().await;
    let mut verdict = authorize(app, &state, operation, parts);
    // This server's state may be out of date, even if it has just become the leader. So no request is rejected, and nothing is changed or
    // returned, before the state is confirmed. There are too many heartbeats and config requests of agents for that: their permission is
    // only confirmed if it would be rejected.
    let is_of_agent = token(&parts.headers).is_none();
    let many = is_of_agent && matches!(operation.kind, RequestKind::Heartbeat | RequestKind::NodeConfig);
    let confirms = !many && !is_stale(operation, parts);
    if (verdict.is_err() || confirms) && !state.trust.is_empty() {
        match app.state().await {
            Ok(state) => verdict = authorize(app, &state, operation, parts),
            // A stale read is also authorized against the local state.
            Err(_) if is_stale(operation, parts) => {}
            Err(failure) => return Err(failure),
        }
    }
    if let Ok(sender) = &verdict {
        pins::record_key(app, &state, sender);
    }
    verdict.map_err(|rejection| {
        let (denied, author) = *rejection;
        audit_denial(app, &AuditedDenial::Forbidden(denied.message.clone()), author);
        denied.into()
    })
}

/// Authenticates and authorizes a request.
fn authorize(app: &App, state: &Agreed, operation: &Operation, parts: &Parts) -> Result<Sender, Box<(Denied, Author)>> {
    let now = app.clock.now();
    let path = parts.uri.path();
    let Peer { from, presented } = Arc::unwrap_or_clone(original_sender(app, state, parts));
    let caller = Caller::of(&state.trust, &presented, token(&parts.headers), now);
    let author = Author {
        at: now,
        actor: actor(&caller, &presented),
        from,
        operation: operation.id.to_owned(),
        subject: path.chars().take(Author::MAX_SUBJECT_CHARS).collect(),
        namespaces: caller.namespaces(),
    };
    match allows(&caller, operation.access, operation.parameter("node", path)) {
        Ok(()) => Ok(Sender { caller, presented, author }),
        Err(denied) => Err(Box::new((denied, author))),
    }
}

/// Returns the caller's name for the audit log. For an unrecognised caller, it includes the identity that its
/// certificate claims.
fn actor(caller: &Caller, presented: &Credentials) -> String {
    match (caller, presented) {
        (Caller::Anonymous(_), Credentials::Certificate { identity, .. }) => {
            format!("anonymous (claims to be {identity})")
        }
        _ => caller.to_string(),
    }
}

/// Records a denial in the audit log, subject to a rate limit.
pub(crate) fn audit_denial(app: &Arc<App>, rejection: &AuditedDenial, author: Author) {
    // Invalid input has its own budget, or it could hide the same caller's attempts at what is forbidden.
    let (message, budget) = match rejection {
        AuditedDenial::Forbidden(message) => (message, author.actor.clone()),
        AuditedDenial::Invalid(message) => (message, format!("{}, invalid input", author.actor)),
    };
    let mut throttle = app.throttle.lock();
    let Some(held_back) = throttle.admit(&budget, &author.operation, author.at) else { return };
    let more = match held_back {
        0 => String::new(),
        more => format!(" ({more} similar rejections suppressed)"),
    };
    let facts = author.facts(None, format!("rejected: {message}{more}"));
    let app = Arc::clone(app);
    tokio::spawn(async move {
        if let Err(error) = app.audit(facts).await {
            tracing::warn!(throttled = true, ?error, "cannot record a denied request in the audit log");
        }
    });
}

/// Returns the other end of the connection, as it was identified when the connection was accepted.
fn peer(extensions: &axum::http::Extensions) -> Arc<Peer> {
    let unknown = || Arc::new(Peer { from: "unknown".into(), presented: Credentials::Nothing });
    extensions.get().map_or_else(unknown, Arc::clone)
}

/// Returns the original sender of a request. That is the other end of the connection, or, if that is a server that
/// forwards the request, the sender that this server names.
pub(crate) fn original_sender(app: &App, state: &Agreed, parts: &Parts) -> Arc<Peer> {
    let peer = peer(&parts.extensions);
    if !parts.headers.contains_key(FORWARDED_HEADER) || !is_server(app, state, &peer.presented) {
        return peer;
    }
    let claimed =
        parts.headers.get(ORIGINAL_SENDER_HEADER).and_then(|value| serde_json::from_slice(value.as_bytes()).ok());
    claimed.map_or(peer, Arc::new)
}

/// Returns true if the other end is one of the group's servers.
pub(crate) fn is_server(app: &App, state: &Agreed, presented: &Credentials) -> bool {
    match presented {
        Credentials::Plain => state.trust.is_empty(),
        Credentials::Nothing => false,
        Credentials::Certificate { identity, starts, key, authority } => match identity {
            Identity::Server(name) => {
                state.trust.admits(identity, *starts, *key) && state.trust.trusts(*authority) && app.is_member(name)
            }
            Identity::Node(_) => false,
        },
    }
}

/// Returns true if the other end may send Raft messages to this server.
pub(crate) async fn is_raft_peer(app: &App, extensions: &axum::http::Extensions) -> bool {
    match &peer(extensions).presented {
        Credentials::Plain => app.keyring.is_none(),
        Credentials::Certificate { identity: Identity::Server(name), starts, key, authority } => {
            app.keyring.as_ref().is_some_and(|keyring| keyring.trusts(*authority))
                && app.peer_reports.accepts_peer(&app.group, name, *starts, Some(*key)).await
        }
        Credentials::Certificate { .. } | Credentials::Nothing => false,
    }
}

/// Encodes the sender of a request for the server that it is forwarded to.
pub(crate) fn sender_header(parts: &Parts) -> Option<HeaderValue> {
    let claimed = serde_json::to_vec(&*peer(&parts.extensions)).ok()?;
    HeaderValue::from_bytes(&claimed).ok()
}

pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    bearer(headers.get(AUTHORIZATION)?)
}

/// Returns the token in the value of the header `Authorization`.
fn bearer(value: &HeaderValue) -> Option<&str> {
    value.to_str().ok()?.strip_prefix("Bearer ").map(str::trim)
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        ErrorBody::new(denied.code, denied.message).into()
    }
}
