//! The Icefield scheduler: a Kubernetes controller that places pods with Icefield's engine and drives rollouts.
//!
//! 1. The webhook gives a new pod a scheduling gate (KEP-3521), but only while some instance is the leader.
//! 2. The leader places all gated pods together. One update narrows each pod's node affinity and removes its gate (KEP-3838).
//! 3. kube-scheduler checks the fit, and binds the pod.
//!
//! The scheduler fails open. If the leader dies, another instance acquires the Lease. If the leader hangs, any instance removes overdue
//! gates. If kube-scheduler rejects the chosen node, the pod is recreated and scheduled normally.

mod cache;
mod election;
mod metrics;
mod placer;
mod webhook;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use icefield_backoff::Backoff;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use self::cache::Cache;
use self::election::Election;
pub use self::election::has_leader;
use self::metrics::Metrics;
pub(crate) use self::placer::ungate_pods;
use crate::{ApiError, Kubernetes, rollouts};

/// The label on gated pods, so that they can be listed without a watch.
const GATED_LABEL: &str = "icefield.dev/gated";
/// The age in seconds after which any instance removes a scheduling gate.
const MAX_GATE_WAIT: i64 = 30;

/// The shared state of one scheduler instance.
struct Controller {
    api: Kubernetes,
    cache: Cache,
    election: Election,
    metrics: Metrics,
    /// The most recent rollout errors, kept to avoid logging duplicates.
    rollout_errors: Mutex<BTreeSet<String>>,
}

/// Runs an instance until `end`. `identity` is its name in the Lease.
///
/// # Errors
/// The Icefield scheduler is not installed, or its certificate cannot be read.
pub async fn run(
    api: Kubernetes,
    identity: String,
    listener: TcpListener,
    end: impl Future<Output = ()>,
) -> Result<(), ApiError> {
    let tls = webhook::tls(&api).await?;
    let scheduler = Arc::new(Controller {
        api,
        cache: Cache::default(),
        election: Election::new(identity),
        metrics: Metrics::new(),
        rollout_errors: Mutex::default(),
    });
    let work = async {
        tokio::join!(
            webhook::serve(listener, tls, Arc::clone(&scheduler)),
            scheduler.cache.watch(&scheduler.api, &scheduler.metrics),
            scheduler.campaign(),
            scheduler.scheduling_loop(),
            scheduler.repeat(Duration::from_secs(1), async || scheduler.advance_rollouts().await),
            scheduler.repeat(Duration::from_secs(5), async || scheduler.sweep().await),
        )
    };
    tokio::select! {
        _ = work => {}
        () = end => {}
    }
    // This may be the last instance, after which nobody would remove a gate.
    if scheduler.resign().await {
        ungate_pods(&scheduler.api, 0).await?;
    }
    Ok(())
}

impl Controller {
    /// Runs a task in a loop. Consecutive failures back off exponentially, up to 16 times the interval.
    async fn repeat(&self, interval: Duration, task: impl AsyncFn() -> Result<(), ApiError>) {
        let mut failures = 0;
        loop {
            failures = task().await.map_or_else(|error| self.report(&error, failures), |()| 0);
            tokio::time::sleep(Backoff::new(interval, interval * 16).exact_delay(failures)).await;
        }
    }

    /// Logs and counts an error. Returns the new number of consecutive failures.
    fn report(&self, error: &ApiError, failures: u32) -> u32 {
        tracing::warn!("{error}");
        self.metrics.errors.inc();
        failures.saturating_add(1)
    }

    async fn advance_rollouts(&self) -> Result<(), ApiError> {
        if !self.election.is_leader() {
            return Ok(());
        }
        let mut errors = BTreeSet::new();
        for scope in rollouts::active_scopes(&self.api).await? {
            // One team's broken workload must not slow down the rollouts of others.
            let stepped = rollouts::advance(&self.api, &scope).await?.into_iter();
            errors.extend(stepped.filter_map(|(rollout, error)| Some(format!("{}: {}", rollout.live.id(), error?))));
        }
        self.metrics.errors.inc_by(errors.len() as u64);
        let mut logged = self.rollout_errors.lock();
        errors.difference(&logged).for_each(|error| tracing::warn!("{error:?}"));
        *logged = errors;
        Ok(())
    }

    async fn sweep(&self) -> Result<(), ApiError> {
        let freed = ungate_pods(&self.api, MAX_GATE_WAIT).await?;
        self.metrics.overdue.inc_by(freed as u64);
        Ok(())
    }
}
