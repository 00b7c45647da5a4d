use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::Response;
use icefield_api::{ArchivedLogs, ServiceExplanation, percent_encode};
use icefield_cluster::observe::Observations;
use icefield_cluster::view;
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ReplicaIndex, Timestamp};
use serde::Deserialize;

use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::names::readable;
use crate::http::reading::{Read, ReadResponse, add_age_header};
use crate::http::watch::query;

/// Explains the placement of each replica.
pub(crate) async fn explain(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<ServiceExplanation>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let service = readable(&read.state, &service, &sender)?;
    let absent = ApiError::not_found(format!("service {service} not found"));
    let explanation = view::explain(&read.state, &service).ok_or(absent)?;
    let scaling = app.monitoring.scaling_policy(&read.state, &service);
    Ok(read.respond(ServiceExplanation { scaling, stale: read.stale, ..explanation }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct LogQuery {
    tail: Option<u32>,
    #[serde(default)]
    follow: bool,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    grep: Option<String>,
    #[serde(default)]
    times: bool,
    /// The node that has the log, if that is not the replica's present one.
    node: Option<Name>,
    /// True if the replica's node may be taken from this server's own state.
    #[serde(default)]
    stale: bool,
}

/// Returns a replica's log from its agent.
pub(crate) async fn logs(
    State(app): State<Arc<App>>,
    Path((service, index)): Path<(String, String)>,
    sender: Sender,
    uri: Uri,
) -> Result<Response, ApiError> {
    /// The timeout for the start of the agent's response.
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
    let index: ReplicaIndex =
        index.parse().map_err(|_| ApiError::invalid(format!("invalid replica index {index:?}")))?;
    let LogQuery { tail, follow, since, until, grep, times, node, stale } = query(&uri)?;
    let Read { state, stale } = Read::new(&app, stale).await?;
    let replica = ReplicaId::new(readable(&state, &service, &sender)?, index);
    // The log of a job's attempt stays on its node for a while after the attempt has ended.
    let past = || state.jobs.get(&replica.service)?.node_of(replica.index);
    let placed = || state.placed.get(&replica).map(|assignment| &assignment.node);
    let Some(node) = node.as_ref().or_else(placed).or_else(past) else {
        return Err(ApiError::not_found(format!("replica {replica} is not placed on any node")));
    };
    let mut path = format!("/v1/replicas/{}/{index}/logs?follow={follow}", replica.service.file_name());
    let numbers = [
        ("tail", tail.map(u64::from)),
        ("since", since.map(Timestamp::millis)),
        ("until", until.map(Timestamp::millis)),
    ];
    for (name, number) in numbers {
        path.extend(number.map(|number| format!("&{name}={number}")));
    }
    path.extend(grep.map(|grep| format!("&grep={}", percent_encode(&grep))));
    path.extend(times.then_some("&times=true"));
    let log = AgentClient::of(&app, &state, node)?.log(&path, RESPONSE_TIMEOUT, follow).await?;
    Ok(add_age_header(stale, log))
}

/// Lists the archived logs of stopped or moved replicas.
pub(crate) async fn archived_logs(
    State(app): State<Arc<App>>,
    Path(service): Path<String>,
    sender: Sender,
) -> Result<Json<ArchivedLogs>, ApiError> {
    let state = app.state().await?;
    let service = readable(&state, &service, &sender)?;
    let inspect = move |state: &icefield_cluster::State, seen: Option<&Observations>| {
        seen.map(|seen| view::archived_logs(state, seen, &service))
    };
    app.inspect(state, inspect).await?.map(Json).ok_or_else(ApiError::not_leader)
}
