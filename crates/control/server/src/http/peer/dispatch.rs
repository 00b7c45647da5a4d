use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use icefield_api::{IdempotencyKey, Operation, RequestKind, Stale};
use icefield_raft::{Leader, Member};
use tokio::sync::watch;
use tokio::time::Instant;

use super::duplex;
use super::forward::{self, ForwardError};
use crate::blocking::may_block;
use crate::error::{ApiError, is_maybe_applied, is_retryable};
use crate::http::app::App;
use crate::http::auth::guard::{body_budget, guard};
use crate::http::body;
use crate::http::fairness::admission::{Admitted, BodyBudget};
use crate::http::fairness::parse_memory::ParsePermit;
use crate::http::fairness::requester::Requester;
use crate::http::handler::Route;
use crate::http::headers::{FORWARDED_HEADER, KEY};
use crate::http::limits::body_limit;
use crate::http::reading::is_stale;

/// Routes a request to the leader, which may be this server. Stale reads are served locally.
///
/// While there is no leader, the request waits for one, so that clients need not handle elections. A request lost in transit is retried;
/// for a write, the idempotency key makes that safe.
pub(crate) async fn dispatch(app: &Arc<App>, route: &Route, request: Request) -> Response {
    let operation = route.operation;
    let (mut parts, body) = request.into_parts();
    let requester = Arc::new(Requester::of(app, &parts).await);
    if operation.is_duplex {
        return Box::pin(duplex::dispatch(app, route, Request::from_parts(parts, body), &requester)).await;
    }
    let (admitted, parsed, body) = match admit(app, operation, &parts, &requester, body).await {
        Ok(admitted) => admitted,
        Err(failure) => return failure.into_response(),
    };
    let kind = operation.kind_of(parts.uri.query());
    let answer = match with_key(operation, &mut parts) {
        // The futures are boxed because thousands of requests wait here, and each would otherwise reserve memory for
        // both.
        Ok(()) if is_stale(operation, &parts) => Ok(Box::pin(local_response(app, route, parts, body)).await),
        Ok(()) if operation.is_relayed => {
            match handle(app, route, Request::from_parts(parts.clone(), Body::from(body.clone()))).await {
                // Only the leader can reject a sender, because this server's state may be out of date.
                response if is_retryable(response.headers()) => {
                    Box::pin(leader_response(app, route, &parts, body)).await
                }
                response => Ok(response),
            }
        }
        Ok(()) => {
            let is_bulk =
                matches!(*requester, Requester::Node(_)) && matches!(kind, RequestKind::Read | RequestKind::Write);
            let _guard = if is_bulk { app.forward_permits.acquire().await.ok() } else { None };
            Box::pin(leader_response(app, route, &parts, body)).await
        }
        Err(failure) => Err(failure),
    };
    // The response is made, so the parsed body no longer needs its memory.
    drop(parsed);
    app.admission.charge_until_sent(admitted, kind, answer.unwrap_or_else(IntoResponse::into_response))
}

/// Reads a request's body and runs admission control.
async fn admit(
    app: &Arc<App>,
    operation: &'static Operation,
    parts: &Parts,
    requester: &Arc<Requester>,
    body: Body,
) -> Result<(Admitted, ParsePermit, Bytes), ApiError> {
    let kind = operation.kind_of(parts.uri.query());
    requester.claim_slot(&parts.extensions)?;
    app.admission.check(kind, requester)?;
    let body_budget = match hyper::body::Body::is_end_stream(&body) {
        true => BodyBudget::Unauthenticated,
        false => body_budget(app, operation, parts, requester.is_known()).await?,
    };
    let mut held = app.admission.body(body_budget, requester);
    let body = body::read(body, body_limit(operation.body), |bytes| held.hold(bytes)).await?;
    let admitted = app.admission.admit(kind, held)?;
    let parsed = match operation.request {
        Some(_) => app.parse_memory.reserve(kind, &body).await?,
        None => None,
    };
    Ok((admitted, parsed, body))
}

/// Checks the idempotency key of a request that changes something, and gives the request a key if it has none.
fn with_key(operation: &Operation, parts: &mut Parts) -> Result<(), ApiError> {
    if !operation.is_write {
        return Ok(());
    }
    match parts.headers.get(KEY) {
        Some(key) => {
            let key = key.to_str().unwrap_or_default().parse::<IdempotencyKey>();
            key.map(drop).map_err(|error| ApiError::invalid(error.to_string()))
        }
        None => {
            let key = HeaderValue::from_str(IdempotencyKey::fresh().as_str());
            parts.headers.insert(KEY, key.map_err(|error| ApiError::invalid(error.to_string()))?);
            Ok(())
        }
    }
}

/// Checks a request's permission and runs its handler on this server.
///
/// Everything in a handler of the kind [`RequestKind::Compute`] takes time in proportion to the number of replicas, also copying a spec and
/// writing the response. So all of it runs where it cannot block Raft.
async fn handle(app: &Arc<App>, route: &Route, request: Request) -> Response {
    match route.operation.kind {
        RequestKind::Compute => Box::pin(may_block(guard(app, route, request))).await,
        _ => guard(app, route, request).await,
    }
}

/// Serves a stale read from the local state. Even a 404 is marked as stale.
async fn local_response(app: &Arc<App>, route: &Route, parts: Parts, body: Bytes) -> Response {
    let stale = app.stale(&*app.group.state().await).header();
    let mut response = handle(app, route, Request::from_parts(parts, Body::from(body))).await;
    if let Ok(stale) = HeaderValue::from_str(&stale) {
        response.headers_mut().entry(HeaderName::from_static(Stale::HEADER)).or_insert(stale);
    }
    response
}

async fn leader_response(app: &Arc<App>, route: &Route, parts: &Parts, body: Bytes) -> Result<Response, ApiError> {
    /// The delay before a leader that cannot be reached is tried again.
    const RETRY_DELAY: Duration = Duration::from_millis(20);
    let operation = route.operation;
    let forwarded = parts.headers.contains_key(FORWARDED_HEADER);
    let until = Instant::now() + app.timings.leader_timeout;
    let mut leader = app.group.leader();
    // The response to give if some leader may have executed the request.
    let mut lost = None;
    loop {
        let now = leader.borrow_and_update().clone();
        match now {
            Leader::Me(_) => {
                let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
                let response = handle(app, route, request).await;
                if !is_retryable(response.headers()) || forwarded || Instant::now() >= until {
                    return Ok(response);
                }
                lost = Some(response).filter(|response| is_maybe_applied(response.headers())).or(lost);
            }
            // Two servers that take each other for the leader must not send a request back and forth.
            _ if forwarded => return Err(ApiError::not_leader()),
            Leader::Other(member) => {
                match forward_until_replaced(app, &member, &mut leader, operation, parts, body.clone()).await {
                    Ok(response) if !is_retryable(response.headers()) => return Ok(response),
                    Ok(response) if is_maybe_applied(response.headers()) => lost = Some(response),
                    Ok(_) | Err(ForwardError::NotSent) => {}
                    Err(ForwardError::Lost) => {
                        lost.get_or_insert_with(|| ApiError::unknown(&[]).into_response());
                    }
                }
            }
            Leader::Unknown => {}
        }
        // A new leader is tried at once. If the leader stays the same, it is tried again after a delay.
        let delay = if leader.borrow().clone() == Leader::Unknown { until } else { Instant::now() + RETRY_DELAY };
        tokio::select! {
            _ = leader.changed() => {}
            () = tokio::time::sleep_until(delay) => {}
        }
        if Instant::now() >= until {
            let unknown = if operation.is_write { lost } else { None };
            return unknown.ok_or_else(|| ApiError::leaderless(&app.peer_reports.unreachable()));
        }
    }
}

/// Forwards a request, and gives up when another server becomes the leader, because the previous one may be stuck.
async fn forward_until_replaced(
    app: &App,
    to: &Member,
    leader: &mut watch::Receiver<Leader>,
    operation: &Operation,
    parts: &Parts,
    body: Bytes,
) -> Result<Response, ForwardError> {
    let replaced = |leader: &Leader| match leader {
        Leader::Me(_) => true,
        Leader::Other(member) => member != to,
        Leader::Unknown => false,
    };
    tokio::select! {
        response = Box::pin(forward::forward(app, to, operation, parts, body)) => response,
        _ = leader.wait_for(replaced) => Err(ForwardError::Lost),
    }
}
