//! Prometheus endpoints: metrics and HTTP service discovery.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use futures_util::stream::poll_fn;
use icefield_api::{ScrapeTargets, TargetGroup};
use icefield_cluster::State as Agreed;
use icefield_cluster::view::port_address;
use icefield_openmetrics::exposition::{OPENMETRICS, pod_name};
use icefield_openmetrics::namespace_of;
use icefield_pki::Identity;
use icefield_placement::ReplicaId;
use icefield_spec::ReplicaIndex;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::blocking::blocking;
use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::auth::sender::Sender;
use crate::http::names::readable;
use crate::http::watch::query;
use crate::monitoring::{ServerMetrics, node_metrics, replica_metrics};

/// Streams this server's metrics.
pub(crate) async fn of_server(State(app): State<Arc<App>>) -> Result<Response, ApiError> {
    let turn = Arc::clone(&app.monitoring.scrapes).try_acquire_owned();
    let turn = turn.map_err(|_| ApiError::overloaded("too many concurrent scrapes"))?;
    let metrics = ServerMetrics::read(&app.monitoring).await;
    let (chunks, mut written) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let _guard = turn;
        let mut out = ChunkWriter { text: String::new(), chunks, start: Instant::now() };
        let last = metrics.write(&mut out).map(|()| out.text).map_err(io::Error::other);
        // The client may be gone.
        let _ = out.chunks.blocking_send(last);
    });
    Ok(([(CONTENT_TYPE, OPENMETRICS)], Body::from_stream(poll_fn(move |context| written.poll_recv(context))))
        .into_response())
}

/// Streams text to a client in chunks.
struct ChunkWriter {
    text: String,
    chunks: mpsc::Sender<io::Result<String>>,
    start: Instant,
}

impl fmt::Write for ChunkWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        /// The time after which a slow reader loses its scrape permit.
        const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
        self.text.push_str(text);
        if self.text.len() < 60 << 10 {
            return Ok(());
        }
        let sent = self.chunks.blocking_send(Ok(std::mem::take(&mut self.text)));
        sent.ok().filter(|()| self.start.elapsed() < WRITE_TIMEOUT).ok_or(fmt::Error)
    }
}

/// Returns the metrics of a node.
pub(crate) async fn of_node(State(app): State<Arc<App>>, Path(node): Path<String>) -> Result<Response, ApiError> {
    let text = node_metrics(&app, &*app.group.state().await, &name(&node)?).await?;
    Ok(([(CONTENT_TYPE, OPENMETRICS)], text).into_response())
}

/// Returns the application metrics of a replica.
pub(crate) async fn of_replica(
    State(app): State<Arc<App>>,
    Path((service, index)): Path<(String, String)>,
    sender: Sender,
) -> Result<Response, ApiError> {
    let index: ReplicaIndex =
        index.parse().map_err(|_| ApiError::invalid(format!("invalid replica index {index:?}")))?;
    let state = app.group.state().await;
    let text = replica_metrics(&app, &state, &ReplicaId::new(readable(&state, &service, &sender)?, index)).await?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8"), (X_CONTENT_TYPE_OPTIONS, "nosniff")], text)
        .into_response())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TargetQuery {
    port: Option<u16>,
}

/// Lists targets for Prometheus.
pub(crate) async fn targets(
    State(app): State<Arc<App>>,
    Path(kind): Path<String>,
    uri: Uri,
) -> Result<Json<ScrapeTargets>, ApiError> {
    let TargetQuery { port } = query(&uri)?;
    let state = app.state().await?;
    let servers = app.servers().servers;
    let conditions = app.server_conditions().await;
    let has_condition = |name: &str| {
        conditions.iter().any(|condition| matches!(&condition.machine, Identity::Server(own) if *own == name))
    };
    let mut proxies: Vec<String> =
        servers.iter().filter(|server| !has_condition(&server.name)).map(|server| server.api.clone()).collect();
    proxies.extend(proxies.is_empty().then(|| app.api.clone()));
    let groups = match kind.as_str() {
        "servers" => {
            servers.iter().map(|server| group(&server.api, "/metrics", &[("instance", &server.name)])).collect()
        }
        "nodes" => blocking(move || nodes(&state, &proxies, port)).await?,
        "services" => blocking(move || services(&state)).await?,
        _ => return Err(ApiError::not_found("unknown target kind: must be servers, nodes or services")),
    };
    Ok(Json(ScrapeTargets(groups)))
}

fn group(url: &str, path: &str, labels: &[(&str, &str)]) -> TargetGroup {
    let (scheme, address) = url.split_once("://").unwrap_or(("http", url));
    let all = [("__scheme__", scheme), ("__metrics_path__", path)].into_iter().chain(labels.iter().copied());
    TargetGroup {
        targets: vec![address.to_owned()],
        labels: all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    }
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the node scrape targets: directly at `port`, or else proxied through the servers at `proxies`.
fn nodes(state: &Agreed, proxies: &[String], port: Option<u16>) -> Vec<TargetGroup> {
    let nodes = state.nodes.iter().zip(proxies.iter().cycle()).filter(|((_, record), _)| !record.removed);
    let groups = nodes.map(|((node, record), way)| match port {
        Some(port) => group(&address(&record.address, port), "/metrics", &[("instance", node.as_str())]),
        None => group(way, &format!("/v1/nodes/{node}/metrics"), &[("instance", node.as_str())]),
    });
    groups.collect()
}

fn services(state: &Agreed) -> Vec<TargetGroup> {
    let Some(spec) = &state.spec else { return Vec::new() };
    let declared = spec.services.iter().filter_map(|(name, service)| Some((name, service.metrics.as_ref()?)));
    let groups = declared.flat_map(|(service, metrics)| {
        state.placed.placement().service(service.as_str()).filter_map(move |(index, placed)| {
            let (host, port) = port_address(state, &ReplicaId::new(service.clone(), index), &metrics.port)?;
            let address = address(&host, port);
            let labels = [
                ("job", service.as_str()),
                ("instance", &format!("{service}/{index}")),
                ("cluster", spec.cluster.as_str()),
                ("namespace", namespace_of(service)),
                ("service", service.name()),
                ("pod", &pod_name(service, index)),
                ("node", placed.node.as_str()),
                ("revision", &placed.revision.short()),
            ];
            Some(group(&address, &metrics.path, &labels))
        })
    });
    groups.collect()
}
