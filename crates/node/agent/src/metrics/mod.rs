//! The metrics of this node: counters that are read when somebody scrapes them, and samples for the cluster's history.

mod counters;
mod facts;
mod hardware;
mod listener;
mod round_trips;
mod sampler;
mod scrape;
mod volumes;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::get;
use icefield_api::ErrorCode;
use icefield_dns::QueryCounts;
use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_spec::{MetricsEndpoint, Name, ReplicaIndex, ServiceName};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::facts::MetricsState;
pub(crate) use self::listener::serve_metrics;
pub(crate) use self::sampler::send_samples;
use self::volumes::VolumeUsage;
use crate::api::error_response;
use crate::usage::{RunCache, running};

/// Collects this node's metrics. The main loop feeds it replica lifecycle events.
#[derive(Debug)]
pub(crate) struct MetricsCollector {
    node: Name,
    dirs: DataDir,
    state: Mutex<MetricsState>,
    dns_queries: Arc<QueryCounts>,
    volumes: Arc<VolumeUsage>,
    runs: RunCache,
}

impl MetricsCollector {
    pub(crate) fn new(node: Name, dirs: DataDir, dns_queries: Arc<QueryCounts>) -> Self {
        Self { node, dirs, state: Mutex::default(), dns_queries, volumes: Arc::default(), runs: RunCache::default() }
    }

    /// Locks the metrics state. The main loop takes this lock too, so hold it only briefly.
    pub(crate) fn state(&self) -> MutexGuard<'_, MetricsState> {
        self.state.lock()
    }
}

/// Returns the routes from which servers fetch the node's counters and the replicas' application metrics.
pub(crate) fn router(collector: Arc<MetricsCollector>) -> Router {
    let counters = async |State(collector): State<Arc<MetricsCollector>>| {
        tokio::task::spawn_blocking(move || collector.counters())
            .await
            .map(Json)
            .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    };
    Router::new()
        .route("/v1/counters", get(counters))
        .route("/v1/replicas/{service}/{index}/metrics", get(application_metrics))
        .with_state(collector)
}

async fn application_metrics(
    State(collector): State<Arc<MetricsCollector>>,
    Path((service, index)): Path<(String, ReplicaIndex)>,
    Query(endpoint): Query<MetricsEndpoint>,
) -> Response {
    let replica = ServiceName::from_file_name(&service).ok().map(|service| ReplicaId::new(service, index));
    let Some((spec, _)) = replica.and_then(|replica| running(&collector.dirs.replica(&replica))) else {
        return error_response(ErrorCode::NotFound, "the replica is not running");
    };
    let mut text = Vec::new();
    match scrape::scrape(&spec, &endpoint, |piece| text.extend_from_slice(piece), |_| {}).await {
        Ok(()) => text.into_response(),
        Err(error) => error_response(ErrorCode::Conflict, error.to_string()),
    }
}
