//! Counts the requests that a gateway routes to each service, and reports them to the agent through a file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use hyper::StatusCode;
use icefield_spec::{GatewayReport, RoutedRequests, ServiceName};
use parking_lot::Mutex;

/// The interval between reports.
const INTERVAL: Duration = Duration::from_secs(1);

/// The request counters by service. They are global, so that they survive routing table reloads.
static COUNTERS: Mutex<BTreeMap<ServiceName, Arc<RequestCounter>>> = Mutex::new(BTreeMap::new());

/// The requests for one service since this worker started.
#[derive(Debug, Default)]
pub(crate) struct RequestCounter {
    requests: AtomicU64,
    errors: AtomicU64,
}

impl RequestCounter {
    /// Returns the counter of a service.
    pub(crate) fn of(service: &ServiceName) -> Arc<Self> {
        Arc::clone(COUNTERS.lock().entry(service.clone()).or_default())
    }

    pub(crate) fn count(&self, status: StatusCode) {
        self.requests.fetch_add(1, Relaxed);
        if status.is_server_error() {
            self.errors.fetch_add(1, Relaxed);
        }
    }
}

/// Writes the counts into the working directory whenever they have changed. Never returns.
pub(crate) async fn report() {
    let worker = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or_default();
    let mut written = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let services = counts();
        if services == written {
            continue;
        }
        written.clone_from(&services);
        let report = GatewayReport { worker, services };
        let write = move || crate::mesh::write_report(GatewayReport::FILE, &report);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(throttled = true, %error, "cannot write the request counts for the agent");
        }
    }
}

fn counts() -> BTreeMap<ServiceName, RoutedRequests> {
    let mut counters = COUNTERS.lock();
    // Drop the counters that no route references.
    counters.retain(|_, counter| Arc::strong_count(counter) > 1);
    let read = |counter: &RequestCounter| {
        // In this order, there are never more errors than requests.
        let errors = counter.errors.load(Relaxed);
        RoutedRequests { requests: counter.requests.load(Relaxed), errors }
    };
    let counts = counters.iter().map(|(service, counter)| (service.clone(), read(counter)));
    counts.filter(|(_, counts)| counts.requests > 0).collect()
}
