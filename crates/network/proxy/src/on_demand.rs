//! Scale to zero: holds requests while a service has no replica, and tells the agent which services have requests.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use icefield_spec::{DemandReport, ServiceName, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::balancer::Balancer;
use crate::replica::{Load, Replica};
use crate::table::CurrentTable;

/// The maximum number of requests and connections that wait for one backend.
const MAX_HELD: usize = 256;
/// The maximum time for which a request waits for a replica.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a replica has refused a connection. Without a health check, it may be listed before it listens.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum time between two reports.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(20);

/// Notified when a backend that was not in the last report gets a request.
static NEW_DEMAND: Notify = Notify::const_new();

/// A backend whose service scales to zero. It outlives routing tables, so that a held request finds the replicas of a later one.
pub(crate) struct OnDemandBackend {
    service: ServiceName,
    replicas: watch::Sender<Balancer>,
    /// The replicas that are no longer listed, but may have open requests.
    delisted: Mutex<Vec<Weak<Replica>>>,
    /// The permits for held requests.
    queue: Semaphore,
    /// True if a request has come since the last report.
    is_requested: AtomicBool,
    /// True if the last report listed it.
    is_reported: AtomicBool,
}

impl OnDemandBackend {
    pub(crate) fn new(service: ServiceName) -> Self {
        Self {
            service,
            replicas: watch::Sender::default(),
            delisted: Mutex::default(),
            queue: Semaphore::new(MAX_HELD),
            is_requested: AtomicBool::new(false),
            is_reported: AtomicBool::new(false),
        }
    }

    /// Sets the healthy replicas. If there are any, the held requests proceed.
    pub(crate) fn set_replicas(&self, replicas: Balancer) {
        let listed: BTreeSet<_> = replicas.replicas().map(|replica| replica.address).collect();
        let mut delisted = self.delisted.lock();
        let before = self.replicas.send_replace(replicas);
        delisted.retain(|replica| replica.strong_count() > 0);
        delisted.extend(before.replicas().filter(|replica| !listed.contains(&replica.address)).map(Arc::downgrade));
    }

    /// Ends the wait of all held requests, because no routing table will give this backend a replica.
    pub(crate) fn close(&self) {
        self.queue.close();
        self.replicas.send_modify(|_| ());
    }

    pub(crate) fn record_request(&self) {
        if !self.is_requested.swap(true, Relaxed) && !self.is_reported.load(Relaxed) {
            NEW_DEMAND.notify_one();
        }
    }

    /// Returns the number of held requests.
    pub(crate) fn held(&self) -> u32 {
        (MAX_HELD - self.queue.available_permits()) as u32
    }

    /// Returns true if a request has come since the last call, or is still open.
    fn take_demand(&self) -> bool {
        let has_demand = self.is_requested.swap(false, Relaxed) || self.held() > 0 || self.has_open_requests();
        self.is_reported.store(has_demand, Relaxed);
        has_demand
    }

    fn has_open_requests(&self) -> bool {
        let delisted = self.delisted.lock();
        self.replicas.borrow().load() > 0 || delisted.iter().filter_map(Weak::upgrade).any(|replica| replica.load() > 0)
    }
}

/// One request's wait for a replica, over all its attempts.
#[derive(Default)]
pub(crate) struct HeldRequest {
    deadline: Option<Instant>,
}

impl HeldRequest {
    /// Waits for a replica of the balancer's first on-demand backend. Returns `None` if it has no such backend, too many requests wait
    /// already, the backend is closed, or the time is up.
    pub(crate) async fn wait(&mut self, balancer: &Balancer) -> Option<Load> {
        let backend = balancer.on_demand.first()?;
        let _permit = backend.queue.try_acquire().ok()?;
        let is_retry = self.deadline.is_some();
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + HOLD_TIMEOUT);
        let replica = async {
            if is_retry {
                sleep(RETRY_INTERVAL).await;
            }
            let mut changes = backend.replicas.subscribe();
            let is_decided = |balancer: &Balancer| balancer.replicas().next().is_some() || backend.queue.is_closed();
            let replicas = changes.wait_for(is_decided).await.ok()?;
            replicas.pick(&[], std::time::Instant::now())
        };
        timeout_at(deadline, replica).await.ok()?
    }
}

/// Writes a [`DemandReport`] at a backend's first request, and then periodically while any has requests. Never returns.
pub(crate) async fn report_demand(table: CurrentTable) {
    loop {
        let services = requested_services(&table);
        if !services.is_empty() {
            let millis = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or_default();
            let report = DemandReport { at: Timestamp::from_millis(millis), services };
            let write = move || crate::mesh::write_report(DemandReport::FILE, &report);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                tracing::warn!(throttled = true, %error, "cannot report requests to the agent, so services will not wake");
            }
            sleep(MIN_REPORT_INTERVAL).await;
        }
        // A timeout starts the next periodic report.
        let _ = timeout(DemandReport::INTERVAL.duration(), NEW_DEMAND.notified()).await;
    }
}

fn requested_services(table: &CurrentTable) -> BTreeSet<ServiceName> {
    let table = table.get();
    table.on_demand.iter().filter(|backend| backend.take_demand()).map(|backend| backend.service.clone()).collect()
}

#[cfg(test)]
mod tests {
    use tokio::task::{JoinSet, yield_now};

    use super::*;
    use crate::balancer::Candidate;

    #[tokio::test]
    async fn a_request_stops_waiting_when_its_service_is_removed() {
        let backend = Arc::new(OnDemandBackend::new("web".parse().unwrap()));
        let mut balancer = Balancer::default();
        balancer.on_demand.push(Arc::clone(&backend));
        let held = tokio::spawn(async move { HeldRequest::default().wait(&balancer).await });
        while backend.held() == 0 {
            yield_now().await;
        }
        backend.close();
        assert!(timeout(HOLD_TIMEOUT / 2, held).await.unwrap().unwrap().is_none());
    }

    #[tokio::test]
    async fn a_bounded_number_of_requests_wait_and_count_as_demand_until_they_end() {
        let backend = Arc::new(OnDemandBackend::new("web".parse().unwrap()));
        let mut balancer = Balancer::default();
        balancer.on_demand.push(Arc::clone(&backend));
        let mut held = JoinSet::new();
        for _ in 0..MAX_HELD {
            let balancer = balancer.clone();
            held.spawn(async move { HeldRequest::default().wait(&balancer).await });
        }
        while (backend.held() as usize) < MAX_HELD {
            yield_now().await;
        }
        assert!(HeldRequest::default().wait(&balancer).await.is_none());
        assert!(backend.take_demand());
        let replica = Arc::new(Replica::new(([127, 0, 0, 1], 1).into(), None, false));
        backend.set_replicas(Balancer::of([Candidate { replica, weight: 1, is_near: true }]));
        let open = held.join_all().await;
        assert!(open.iter().all(Option::is_some) && backend.take_demand());
        backend.set_replicas(Balancer::default());
        assert!(backend.take_demand(), "the replica is delisted, but still serves them");
        drop(open);
        assert!(!backend.take_demand());
    }
}
