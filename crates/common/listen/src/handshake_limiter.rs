use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Rate-limits TLS handshakes to what their runtime can handle besides its other work.
///
/// Thousands of handshakes at once would all take so long that their clients give up, and none would succeed. A client that is rejected
/// here has cost no cryptography, and tries again later.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    permits: Semaphore,
    waiting: AtomicUsize,
}

/// Counts a connection as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl HandshakeLimiter {
    /// The maximum number of handshakes started per scheduler tick.
    const MAX_CONCURRENT: usize = 2;
    /// The maximum number of connections that wait, and the maximum wait. Clients give a connection two seconds.
    const MAX_QUEUED: usize = 1_024;
    const MAX_WAIT: Duration = Duration::from_millis(500);

    pub(crate) const fn new() -> Self {
        Self { permits: Semaphore::const_new(Self::MAX_CONCURRENT), waiting: AtomicUsize::new(0) }
    }

    /// Waits for a handshake permit. Returns false if the connection is shed.
    pub(crate) async fn wait(&self) -> bool {
        let is_full = self.waiting.fetch_add(1, Ordering::Relaxed) >= Self::MAX_QUEUED;
        let _waiting = Waiting(&self.waiting);
        if is_full {
            return false;
        }
        let started = Instant::now();
        let permit = self.permits.acquire().await;
        if started.elapsed() > Self::MAX_WAIT {
            return false;
        }
        tokio::task::yield_now().await;
        permit.is_ok()
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
