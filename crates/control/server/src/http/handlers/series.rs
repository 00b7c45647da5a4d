//! The metrics history API: ingesting samples, querying series and SLIs, and replicating blocks between servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use data_encoding::BASE64;
use icefield_api::{
    BlockPage, ErrorCode, HistoryBlocks, NodeMessage, NodeResponse, NodeSample, SCHEMA, SampleResponse, SeriesSource,
    ServiceSlos, SloReport, TimeSeries,
};
use icefield_metrics::history::{DAY, Points, is_count};
use icefield_metrics::indicators::ServiceHistory;
use icefield_metrics::queries::charts;
use icefield_metrics::recorder::Subject;
use icefield_spec::{Millis, Name, ReplicaIndex, Timestamp};
use serde::Deserialize;

use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::names::readable;
use crate::http::watch::query;
use crate::monitoring::{now, read_charts};

/// Accepts a node's sample, and schedules the next one.
pub(crate) async fn sample(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    body: JsonBody<NodeSample>,
) -> Result<Json<SampleResponse>, ApiError> {
    let node = name(&node)?;
    let bytes = body.bytes();
    let sample = Box::new(body.parse_throttled(&app.compute_limit).await?);
    match app.relay.forward_message(node, NodeMessage::Sample(sample), bytes).await? {
        NodeResponse::Sampled(order) => Ok(Json(order)),
        _ => Err(ApiError::new(ErrorCode::Internal, "the leader did not acknowledge the metrics sample")),
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SeriesQuery {
    service: Option<String>,
    replica: Option<ReplicaIndex>,
    node: Option<Name>,
    since: Option<String>,
    points: Option<u32>,
}

/// Reads the query parameter `since` as seconds.
fn seconds(since: Option<&str>, default: u32) -> Result<u32, ApiError> {
    let since = since.map(str::parse::<Millis>).transpose().map_err(|error| ApiError::invalid(error.to_string()))?;
    Ok(since.map_or(default, |since| (since.get() / 1_000).clamp(1, u64::from(1_000 * DAY)) as u32))
}

/// Returns the time series of the cluster, a node, a service or a replica.
pub(crate) async fn series(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<Json<TimeSeries>, ApiError> {
    let SeriesQuery { service, replica, node, since, points } = query(&uri)?;
    let state = app.group.state().await;
    let service = service.map(|service| readable(&state, &service, &sender)).transpose()?;
    let subject = match (&service, replica, &node) {
        (None, None, None) => Subject::Cluster,
        (None, None, Some(node)) => Subject::Node(node),
        (Some(service), None, None) => Subject::Service(service),
        (Some(service), Some(index), None) => Subject::Replica(service, index),
        _ => return Err(ApiError::invalid("specify a node, a service, or a service and one of its replicas")),
    };
    let seconds = seconds(since.as_deref(), 3_600)?;
    let time = now(&app);
    let width = seconds.div_ceil(points.unwrap_or(240).clamp(1, 3_000));
    let mut source = SeriesSource::History;
    if let Some((spec, prometheus)) =
        state.spec.as_ref().and_then(|spec| Some((spec, spec.telemetry.as_ref()?.prometheus.as_ref()?)))
    {
        let metrics = service.as_ref().and_then(|service| spec.services.get(service)?.metrics.as_ref());
        let queries = charts(&spec.cluster, subject, metrics, width.max(60));
        match read_charts(&app.monitoring, prometheus, queries, (time, width, seconds.div_ceil(width))).await {
            Ok(series) if !series.values.is_empty() => return Ok(Json(series)),
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "Prometheus query failed"),
        }
        source = SeriesSource::Fallback;
    }
    let key = subject.key();
    let prefix = replica.map(|index| format!("{index}_")).unwrap_or_default();
    let series = app
        .monitoring
        .history
        .read(move |history| Ok(as_series(history.read(&key, seconds, time)?.downsample(width), &prefix, source)));
    series.await.map(Json)
}

/// Returns the columns that begin with `prefix`. Counts become rates per second, because points cover different times.
fn as_series(Points { times, columns }: Points, prefix: &str, source: SeriesSource) -> TimeSeries {
    let columns = columns.into_iter().filter_map(|(name, values)| {
        let name = name.strip_prefix(prefix)?;
        let rate = if is_count(name) { name.strip_suffix("_total").map(|name| format!("{name}_rate")) } else { None };
        let values = values
            .into_iter()
            .zip(&times)
            .map(|(value, (_, seconds))| if rate.is_some() { value / *seconds as f32 } else { value });
        let values = values.map(|value| value.is_finite().then_some(value)).collect();
        Some((rate.unwrap_or_else(|| name.to_owned()), values))
    });
    let values: BTreeMap<_, _> = columns.collect();
    let times = times.iter().map(|(time, _)| Timestamp::from_millis(u64::from(*time) * 1_000)).collect();
    TimeSeries { schema: SCHEMA, source, times, values }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SloQuery {
    service: Option<String>,
    since: Option<String>,
}

/// Returns the SLIs and SLOs of services.
pub(crate) async fn slos(State(app): State<Arc<App>>, sender: Sender, uri: Uri) -> Result<Json<SloReport>, ApiError> {
    let SloQuery { service, since } = query(&uri)?;
    let state = app.state().await?;
    let only = service.map(|service| readable(&state, &service, &sender)).transpose()?;
    if let Some(name) =
        only.as_ref().filter(|name| !state.spec.as_ref().is_some_and(|spec| spec.services.contains_key(*name)))
    {
        return Err(ApiError::not_found(format!("service {name} not found")));
    }
    let seconds = seconds(since.as_deref(), DAY)?.min(30 * DAY);
    let time = now(&app);
    let latest = app.monitoring.latest();
    let services = app.monitoring.history.read(move |history| {
        let services = state
            .spec
            .iter()
            .flat_map(|spec| &spec.services)
            .filter(|(name, _)| only.as_ref().is_none_or(|only| only == *name) && sender.scope(&state).has(name));
        let slos = services.map(|service| {
            let slos = ServiceHistory::read(history, service, seconds, time)?.slos(service, seconds);
            Ok(ServiceSlos { problem: latest.problems.get(service.0).cloned().or(slos.problem), ..slos })
        });
        slos.collect()
    });
    Ok(Json(SloReport { schema: SCHEMA, window: Millis::new(u64::from(seconds) * 1_000), services: services.await? }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BlockQuery {
    #[serde(default)]
    recent: bool,
    #[serde(default)]
    from: String,
}

/// Lists the blocks of this server's history.
pub(crate) async fn blocks(State(app): State<Arc<App>>, uri: Uri) -> Result<Json<HistoryBlocks>, ApiError> {
    let BlockQuery { recent, .. } = query(&uri)?;
    Ok(Json(HistoryBlocks { blocks: app.monitoring.history.read(move |history| history.blocks(recent)).await? }))
}

/// Returns one page of a metrics history block, for replication between servers.
pub(crate) async fn block(
    State(app): State<Arc<App>>,
    Path(key): Path<String>,
    uri: Uri,
) -> Result<Json<BlockPage>, ApiError> {
    let BlockQuery { from, .. } = query(&uri)?;
    let key = key.parse().map_err(|_| ApiError::invalid("invalid block key: must be a number"))?;
    let page = app.monitoring.history.read(move |history| {
        let chunks =
            history.page(key, &from)?.into_iter().map(|(subject, chunk)| (subject, BASE64.encode(&chunk))).collect();
        Ok(history.has(key)?.then_some(BlockPage { chunks }))
    });
    page.await?.map(Json).ok_or_else(|| ApiError::not_found("the block has been compacted or removed"))
}
