//! The opt-in, unauthenticated Prometheus endpoint of this node, over plain HTTP.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use hyper_util::service::TowerToHyperService;
use icefield_listen::{Host, HttpService, Limits, NewClient, Security};
use icefield_openmetrics::exposition::{OPENMETRICS, expose_node, write};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use super::MetricsCollector;

/// The connection limits. Clients are unauthenticated, so every connection is closed after a while.
const LIMITS: Limits = Limits {
    connections: 64,
    authentication_timeout: Duration::from_secs(10),
    head_timeout: Duration::from_secs(5),
    head_bytes: 16 << 10,
    headers: 64,
    buffer: 16 << 10,
    write_timeout: Duration::from_secs(10),
    http2: None,
};
/// The time for which a response is cached, so that unauthenticated clients cannot keep the agent busy.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// Serves `/metrics` until it is cancelled.
pub(crate) async fn serve_metrics(listener: TcpListener, collector: Arc<MetricsCollector>) {
    let last: Arc<Mutex<Option<(Instant, Bytes)>>> = Arc::default();
    let metrics = async move || {
        let mut last = Arc::clone(&last).lock_owned().await;
        let collector = Arc::clone(&collector);
        let measuring = tokio::task::spawn_blocking(move || {
            if last.as_ref().is_none_or(|(at, _)| at.elapsed() > CACHE_TTL) {
                *last = text(&collector).map(|text| (Instant::now(), text.into()));
            }
            last.as_ref().map(|(_, text)| text.clone())
        });
        let text = measuring.await.ok().flatten().ok_or(StatusCode::INTERNAL_SERVER_ERROR);
        text.map(|text| ([(CONTENT_TYPE, OPENMETRICS)], text))
    };
    let host = Arc::new(MetricsHost(Router::new().route("/metrics", get(metrics))));
    icefield_listen::serve(listener, Security::Plain, LIMITS, host, std::future::pending()).await;
}

fn text(collector: &MetricsCollector) -> Option<String> {
    let counters = collector.counters();
    let node = collector.node.clone();
    let mut text = String::new();
    let cluster = collector.state().cluster.clone();
    write(&mut text, cluster.as_ref().map(|name| name.as_str()), move |out| expose_node(out, node.as_str(), &counters))
        .ok()?;
    Some(text)
}

struct MetricsHost(Router);

impl Host for MetricsHost {
    type Body = Body;

    fn accept(&self, _: NewClient) -> Option<impl HttpService<Body> + use<>> {
        Some(TowerToHyperService::new(self.0.clone()))
    }
}
