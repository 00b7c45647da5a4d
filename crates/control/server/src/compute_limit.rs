use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits concurrent CPU-bound requests that arrive from all nodes at once, such as those for node configs after a deploy.
///
/// Ready tasks run in the order in which they became ready. Behind thousands of them, Raft's messages would wait for so
/// long that the other servers elect another leader.
#[derive(Debug)]
pub(crate) struct ComputeLimit(Semaphore);

impl ComputeLimit {
    /// The number of permits: enough to keep each thread busy, and few enough that other tasks wait little.
    const MAX_CONCURRENT: usize = 4;

    pub(crate) fn new() -> Self {
        Self(Semaphore::new(Self::MAX_CONCURRENT))
    }

    /// Runs `work` under a permit, and yields to other tasks before releasing it. `work` is synchronous, so a request blocks others only
    /// while it computes.
    pub(crate) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let turn = self.turn().await;
        let done = work();
        turn.end().await;
        done
    }

    /// Acquires a permit.
    pub(crate) async fn turn(&self) -> ComputePermit<'_> {
        ComputePermit(self.0.acquire().await.expect("the semaphore is never closed"))
    }
}

/// A request's permit to compute.
pub(crate) struct ComputePermit<'a>(SemaphorePermit<'a>);

impl ComputePermit<'_> {
    /// Yields to other tasks, then releases the permit.
    pub(crate) async fn end(self) {
        tokio::task::yield_now().await;
        drop(self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn others_go_on_while_thousands_wait_for_their_turns() {
        let limit = Arc::new(ComputeLimit::new());
        let done = Arc::new(AtomicUsize::new(0));
        let mut requests = JoinSet::new();
        for _ in 0..2_000 {
            let limit = Arc::clone(&limit);
            let done = Arc::clone(&done);
            requests.spawn(async move {
                let work = || {
                    std::thread::sleep(Duration::from_micros(100));
                    done.fetch_add(1, Ordering::Relaxed)
                };
                limit.run(work).await
            });
        }
        let mut max = 0;
        while done.load(Ordering::Relaxed) < 2_000 {
            let before = done.load(Ordering::Relaxed);
            tokio::task::yield_now().await;
            max = max.max(done.load(Ordering::Relaxed) - before);
        }
        assert!(max <= 3 * ComputeLimit::MAX_CONCURRENT, "{max} were done before another task had its turn");
        requests.join_all().await;
    }
}
