use icefield_pki::Bundle;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};

/// The state that the simulated agents of one process share.
pub(super) struct SimulatedFleet {
    /// The addresses of the servers.
    pub(super) addresses: Vec<String>,
    /// The trusted CAs; `None` without TLS.
    pub(super) bundle: Option<Bundle>,
    /// True if the agents send samples for the history.
    pub(super) is_sampling: watch::Sender<bool>,
    /// Changed when all agents are to drop their connections.
    pub(super) cut: watch::Sender<()>,
    /// Limits the handshakes in progress.
    pub(super) dialling: Semaphore,
    counts: Mutex<FleetCounts>,
}

/// The counters of simulated agents.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct FleetCounts {
    /// The agents whose report the leader has, and whose last heartbeat was answered.
    pub(super) served: usize,
    /// The replicas that the agents know of.
    pub(super) replicas: usize,
    pub(super) samples: usize,
    /// The bytes of node configs and endpoints received.
    pub(super) bytes: usize,
    /// The number of requests that were rejected or got no response, and the last error.
    pub(super) failures: u64,
    pub(super) failure: Option<String>,
}

impl FleetCounts {
    /// Adds the counters of another process.
    pub(super) fn with(self, other: Self) -> Self {
        Self {
            served: self.served + other.served,
            replicas: self.replicas + other.replicas,
            samples: self.samples + other.samples,
            bytes: self.bytes + other.bytes,
            failures: self.failures + other.failures,
            failure: self.failure.or(other.failure),
        }
    }
}

impl SimulatedFleet {
    pub(super) fn new(addresses: Vec<String>, bundle: Option<Bundle>) -> Self {
        let is_sampling = watch::Sender::new(bundle.is_some());
        Self {
            addresses,
            bundle,
            is_sampling,
            cut: watch::Sender::new(()),
            dialling: Semaphore::new(48),
            counts: Mutex::default(),
        }
    }

    pub(super) fn counts(&self) -> MutexGuard<'_, FleetCounts> {
        self.counts.lock()
    }

    pub(super) fn failed(&self, why: &dyn std::fmt::Display) {
        let mut counts = self.counts();
        counts.failures += 1;
        counts.failure = Some(why.to_string());
    }
}
