//! A server's work for metrics. Every server keeps the history and copies it from the others (`copy`). The leader also records it
//! (`record`), finds conditions (`objectives`, `symptoms`, `probes`), sends them as alerts (`alerts`),
//! chooses numbers of replicas (`autoscale`), and exports metrics (`export`) and the traces of applies (`traces`).
//!
//! None of it is needed to run the cluster. So no failure here stops the server, and slow work runs on other threads.

mod alerts;
pub(crate) mod autoscale;
mod copy;
mod export;
mod objectives;
mod own_metrics;
mod probes;
mod prometheus;
pub(crate) mod rebalance;
mod record;
mod risks;
mod samples;
mod sizes;
mod store;
mod symptoms;
mod traces;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use icefield_api::{Condition, Line, Severity};
use icefield_metrics::recorder::{NodeLoad, Recorder};
use icefield_raft::Leader;
use icefield_spec::{Name, ServiceName, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

pub(crate) use self::own_metrics::{ServerMetrics, node_metrics, replica_metrics};
pub(crate) use self::prometheus::read_charts;
pub use self::risks::{HardwareReports, RiskTracker};
pub(crate) use self::samples::take_sample;
use self::store::HistoryStore;
pub(crate) use self::traces::Traces;
use crate::context::Context;

/// The state shared by monitoring tasks and handlers.
pub(crate) struct Monitoring {
    pub(crate) context: Arc<Context>,
    pub(crate) history: HistoryStore,
    pub(crate) traces: Traces,
    /// The sampling interval, in seconds.
    pub(crate) step: AtomicU32,
    /// Limits the scrapes of this server at a time. Each holds a status and a thread.
    pub(crate) scrapes: Arc<Semaphore>,
    /// Held during a rebalance search, so that only one runs at a time.
    search_lock: Arc<tokio::sync::Mutex<()>>,
    recorder: Mutex<Recorder>,
    /// The autoscaler of each service with `auto()`.
    autoscalers: Mutex<BTreeMap<ServiceName, autoscale::Autoscaler>>,
    /// The usage of the services' replicas, as this leader has last read it from the history.
    uses: Mutex<BTreeMap<ServiceName, sizes::MeasuredUsage>>,
    query_results: Mutex<prometheus::QueryResults>,
    risks: Mutex<risks::RiskTracker>,
    hardware: Mutex<risks::HardwareReports>,
    traffic: Mutex<icefield_cluster::observe::TrafficAverages>,
    /// The nodes whose latest samples showed clock skew.
    clock_skews: Mutex<BTreeMap<Name, Condition>>,
    latest: Mutex<Arc<LatestMeasurements>>,
}

/// The metrics and alerts of the latest sampling interval.
#[derive(Debug, Default)]
pub(crate) struct LatestMeasurements {
    pub(crate) loads: BTreeMap<Name, NodeLoad>,
    /// The services whose application metrics could not be read.
    pub(crate) problems: BTreeMap<ServiceName, Line>,
    /// The requests and the errors of each service in the steps of the last two minutes.
    pub(crate) requests: BTreeMap<ServiceName, Vec<[f32; 2]>>,
    /// The most urgent alert of each service.
    pub(crate) alerts: BTreeMap<ServiceName, Severity>,
}

impl Monitoring {
    /// Locks the hardware health reports of the current sampling interval.
    pub(crate) fn hardware(&self) -> MutexGuard<'_, risks::HardwareReports> {
        self.hardware.lock()
    }

    /// Notes that the clock of `node` showed `theirs` in a sample that has arrived at `ours`.
    pub(crate) fn compare_clock(&self, node: &Name, theirs: Timestamp, ours: Timestamp) {
        let mut skews = self.clock_skews.lock();
        skews.remove(node);
        skews.extend(symptoms::clock_skew(node, theirs, ours).map(|condition| (node.clone(), condition)));
    }

    /// Creates the monitoring state, with its history in the data directory.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            history: HistoryStore::new(context.data.join("history.redb")),
            context,
            traces: Traces::default(),
            search_lock: Arc::default(),
            step: AtomicU32::new(10),
            scrapes: Arc::new(Semaphore::new(4)),
            recorder: Mutex::default(),
            autoscalers: Mutex::default(),
            uses: Mutex::default(),
            query_results: Mutex::default(),
            risks: Mutex::default(),
            hardware: Mutex::default(),
            traffic: Mutex::default(),
            clock_skews: Mutex::default(),
            latest: Mutex::default(),
        }
    }

    /// Locks the node samples of the current sampling interval.
    pub(crate) fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock()
    }

    /// Returns the metrics and alerts of the latest sampling interval.
    pub(crate) fn latest(&self) -> Arc<LatestMeasurements> {
        Arc::clone(&self.latest.lock())
    }
}

/// Runs all monitoring tasks until cancelled.
pub(crate) async fn run(monitoring: Arc<Monitoring>) {
    let lead = async {
        let mut leader = monitoring.context.group.leader();
        loop {
            let Ok(term) = leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await.map(|term| term.clone())
            else {
                return;
            };
            tokio::select! {
                _ = leader.wait_for(|leader| *leader != term) => {}
                () = record::run(&monitoring) => {}
                () = autoscale::learn(&monitoring) => {}
                () = sizes::learn(&monitoring) => {}
                () = prometheus::run(&monitoring) => {}
                () = export::run(&monitoring) => {}
                () = alerts::notify(&monitoring) => {}
                () = alerts::ping(&monitoring) => {}
                () = probes::watch_nodes(&monitoring) => {}
                () = probes::watch_secrets(&monitoring) => {}
                () = rebalance::run(&monitoring) => {}
            }
            monitoring.context.overview.clear().await;
            *monitoring.recorder() = Default::default();
            *monitoring.latest.lock() = Default::default();
            monitoring.autoscalers.lock().clear();
            monitoring.clock_skews.lock().clear();
            *monitoring.risks.lock() = Default::default();
            *monitoring.hardware() = Default::default();
            *monitoring.uses.lock() = Default::default();
            *monitoring.traffic.lock() = Default::default();
        }
    };
    tokio::join!(lead, copy::run(&monitoring), alerts::watch_quorum(&monitoring));
    // Never return: at shutdown, the server assumes that the first task to finish is the HTTP listener.
    std::future::pending::<()>().await;
}

/// Returns the time in Unix seconds.
pub(crate) fn now(context: &Context) -> u32 {
    u32::try_from(context.clock.now().millis() / 1_000).unwrap_or(u32::MAX)
}
