use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The state that all simulated agents share: the servers' addresses, and counters.
pub(super) struct SimulatedFleet {
    /// The addresses of the servers.
    addresses: Vec<String>,
    /// The index of the server that agents connect to first.
    preferred: AtomicUsize,
    placed: AtomicUsize,
    registered: AtomicUsize,
    heartbeats: Mutex<Heartbeats>,
    /// True if the agents send samples for the history.
    is_sampling: AtomicBool,
    samples: AtomicUsize,
    failures: AtomicU64,
    /// The message of the first failure.
    failure: Mutex<Option<String>>,
}

/// The heartbeats that were answered since the counters were last read.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    pub(super) answered: u64,
    /// The time that each took, in microseconds.
    micros: Vec<u32>,
}

impl SimulatedFleet {
    pub(super) fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            preferred: AtomicUsize::default(),
            placed: AtomicUsize::default(),
            registered: AtomicUsize::default(),
            heartbeats: Mutex::default(),
            is_sampling: AtomicBool::default(),
            samples: AtomicUsize::default(),
            failures: AtomicU64::default(),
            failure: Mutex::default(),
        }
    }

    /// Returns the address of the server to use for an attempt. Each attempt uses the next server.
    pub(super) fn server(&self, attempt: usize) -> String {
        let at = self.preferred.load(Ordering::Relaxed) + attempt;
        self.addresses[at % self.addresses.len()].clone()
    }

    /// Lets agents connect to the leader first, as real agents do once an answer has named it.
    pub(super) fn prefer(&self, leader: &str) {
        if let Some(at) = self.addresses.iter().position(|address| address == leader) {
            self.preferred.store(at, Ordering::Relaxed);
        }
    }

    pub(super) fn answered(&self, took: Duration, is_first: bool) {
        if is_first {
            self.registered.fetch_add(1, Ordering::Relaxed);
        }
        let mut heartbeats = lock(&self.heartbeats);
        heartbeats.answered += 1;
        heartbeats.micros.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
    }

    pub(super) fn begin_sampling(&self) {
        self.is_sampling.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_sampling(&self) -> bool {
        self.is_sampling.load(Ordering::Relaxed)
    }

    pub(super) fn sampled(&self) {
        self.samples.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of samples that the leader has accepted.
    pub(super) fn samples(&self) -> usize {
        self.samples.load(Ordering::Relaxed)
    }

    pub(super) fn failed(&self, why: &str) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        lock(&self.failure).get_or_insert_with(|| why.to_owned());
    }

    /// Records that an agent with `before` replicas now has `after`.
    pub(super) fn placed(&self, before: usize, after: usize) {
        self.placed.fetch_add(after, Ordering::Relaxed);
        self.placed.fetch_sub(before, Ordering::Relaxed);
    }

    /// Returns the number of replicas that the agents know of.
    pub(super) fn replicas(&self) -> usize {
        self.placed.load(Ordering::Relaxed)
    }

    /// Returns the number of agents that have had an answer.
    pub(super) fn agents(&self) -> usize {
        self.registered.load(Ordering::Relaxed)
    }

    /// Returns the number of failed requests, and the reason for the first.
    pub(super) fn failures(&self) -> (u64, Option<String>) {
        (self.failures.load(Ordering::Relaxed), lock(&self.failure).clone())
    }

    /// Returns the heartbeats since the last call.
    pub(super) fn take_heartbeats(&self) -> Heartbeats {
        std::mem::take(&mut *lock(&self.heartbeats))
    }
}

impl Heartbeats {
    /// Returns the 99th percentile of the response times, in milliseconds.
    pub(super) fn p99_ms(&mut self) -> f64 {
        self.micros.sort_unstable();
        let rank = (self.micros.len() * 99).div_ceil(100).max(1);
        self.micros.get(rank - 1).map_or(f64::NAN, |micros| f64::from(*micros) / 1e3)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
