//! A server's work for metrics. Every server keeps the history and copies it from the others (`copy`). The leader also records it
//! (`record`), finds conditions (`objectives`, `symptoms`, `probes`), sends them as alerts (`alerts`),
//! chooses numbers of replicas (`autoscale`), and exports metrics (`export`) and the traces of applies (`traces`).
//!
//! None of it is needed to run the cluster. So no failure here stops the server, and slow work runs on other threads.

mod alerts;
pub(crate) mod autoscale;
mod copy;
mod export;
mod external;
mod objectives;
mod own_metrics;
mod probes;
mod prometheus;
mod rebalance;
mod record;
mod risks;
mod sizes;
mod store;
mod symptoms;
mod traces;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use icefield_api::{Condition, EventKind, Line, Severity};
use icefield_cluster::Command;
use icefield_cluster::observe::FindingSource;
use icefield_metrics::recorder::{NodeLoad, Recorder};
use icefield_raft::Leader;
use icefield_spec::{Name, ServiceName, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

pub(crate) use self::external::{ExternalClients, ExternalError, read_json, secret};
pub(crate) use self::own_metrics::{ServerMetrics, node_metrics, replica_metrics};
pub(crate) use self::probes::secret_certificates;
pub(crate) use self::prometheus::read_charts;
pub(crate) use self::rebalance::outlook;
pub use self::risks::{HardwareReports, RiskTracker};
use self::store::HistoryStore;
pub(crate) use self::traces::Traces;
use crate::http::App;

/// The state shared by monitoring tasks and handlers.
pub(crate) struct Monitoring {
    /// The server's data directory.
    pub(crate) data: PathBuf,
    pub(crate) history: HistoryStore,
    pub(crate) traces: Traces,
    pub(crate) outside: ExternalClients,
    /// The sampling interval, in seconds.
    pub(crate) step: AtomicU32,
    /// Limits the scrapes of this server at a time. Each holds a status and a thread.
    pub(crate) scrapes: Arc<Semaphore>,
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

    /// Creates the monitoring state in the data directory `data`. `authorities` is the CA bundle for external services.
    pub(crate) fn new(data: &Path, authorities: &Path) -> Self {
        Self {
            data: data.to_owned(),
            history: HistoryStore::new(data.join("history.redb")),
            traces: Traces::default(),
            outside: ExternalClients::new(authorities),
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
pub(crate) async fn run(app: Arc<App>) {
    let lead = async {
        let mut leader = app.group.leader();
        loop {
            let Ok(term) = leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await.map(|term| term.clone())
            else {
                return;
            };
            tokio::select! {
                _ = leader.wait_for(|leader| *leader != term) => {}
                () = record::run(&app) => {}
                () = autoscale::learn(&app) => {}
                () = sizes::learn(&app) => {}
                () = prometheus::run(&app) => {}
                () = export::run(&app) => {}
                () = alerts::notify(&app) => {}
                () = alerts::ping(&app) => {}
                () = probes::watch_nodes(&app) => {}
                () = probes::watch_secrets(&app) => {}
                () = rebalance::run(&app) => {}
            }
            app.overview.clear().await;
            *app.monitoring.recorder() = Default::default();
            *app.monitoring.latest.lock() = Default::default();
            app.monitoring.autoscalers.lock().clear();
            app.monitoring.clock_skews.lock().clear();
            *app.monitoring.risks.lock() = Default::default();
            *app.monitoring.hardware() = Default::default();
            *app.monitoring.uses.lock() = Default::default();
            *app.monitoring.traffic.lock() = Default::default();
        }
    };
    tokio::join!(lead, copy::run(&app), alerts::watch_quorum(&app));
    // Never return: at shutdown, the server assumes that the first task to finish is the HTTP listener.
    std::future::pending::<()>().await;
}

/// Returns the time in Unix seconds.
pub(crate) fn now(app: &App) -> u32 {
    u32::try_from(app.clock.now().millis() / 1_000).unwrap_or(u32::MAX)
}

/// Replaces the cluster conditions reported by the monitoring task `source`.
pub(crate) async fn set_findings(app: &App, source: FindingSource, conditions: Vec<Condition>) {
    // This fails only at the end of the term, or at its very start; every source reports again.
    let _ = app.leader_state.observe(|seen, now| seen.set_findings(source, conditions, now)).await;
}

/// Adds an event. Returns false if it was not committed.
pub(crate) async fn add_event(app: &App, kind: EventKind, subject: String, message: String) -> bool {
    let notes = vec![(kind, subject, Line::from(message).into())];
    app.group.propose(Command::Note { at: app.clock.now(), notes }).await.is_ok()
}
