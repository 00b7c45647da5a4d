use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A hash of all events of a run, and descriptions of the last ones.
#[derive(Debug)]
pub(crate) struct Trace {
    start: Instant,
    inner: Mutex<TraceState>,
}

#[derive(Debug, Default)]
struct TraceState {
    hasher: blake3::Hasher,
    last: VecDeque<String>,
}

impl Trace {
    /// The number of events whose descriptions are kept.
    const KEPT: usize = 60;

    /// Creates a trace that starts now.
    pub(crate) fn start() -> Self {
        Self { start: Instant::now(), inner: Mutex::default() }
    }

    /// Returns the milliseconds since the start.
    pub(crate) fn elapsed(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records an event with a description, for debugging a failure.
    pub(crate) fn note(&self, text: impl Into<String>) {
        let text = format!("{:>7} ms  {}", self.elapsed(), text.into());
        let mut inner = self.inner.lock();
        inner.hasher.update(text.as_bytes());
        if inner.last.len() == Self::KEPT {
            inner.last.pop_front();
        }
        inner.last.push_back(text);
    }

    /// Records an event that is too common for a description. It only enters the hash.
    pub(crate) fn mark(&self, numbers: [u64; 3], content: &[u8]) {
        let now = self.elapsed();
        let mut inner = self.inner.lock();
        for number in [now].into_iter().chain(numbers) {
            inner.hasher.update(&number.to_le_bytes());
        }
        inner.hasher.update(content);
    }

    /// Returns the hash of all events.
    pub(crate) fn hash(&self) -> String {
        self.inner.lock().hasher.finalize().to_hex()[..16].to_owned()
    }

    /// Returns the descriptions of the last events, oldest first.
    pub(crate) fn last(&self) -> Vec<String> {
        self.inner.lock().last.iter().cloned().collect()
    }
}
