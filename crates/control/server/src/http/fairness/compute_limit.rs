use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits how many requests are computed at once. It is for requests that come from all nodes at the same time and need
/// CPU time, such as those for their plans after a deploy.
///
/// Ready tasks run in the order in which they became ready. Behind thousands of them, Raft's messages would wait for so
/// long that the other servers elect another leader.
#[derive(Debug)]
pub(crate) struct ComputeLimit(Semaphore);

impl ComputeLimit {
    /// The number of requests that have their turn at once. It is enough to keep each thread busy, and others wait for
    /// little work.
    const MAX_CONCURRENT: usize = 4;

    pub(crate) fn new() -> Self {
        Self(Semaphore::new(Self::MAX_CONCURRENT))
    }

    /// Runs `work` when it is its turn, and lets other ready tasks run before the turn passes on. `work` cannot wait
    /// for anything, so a request holds up the others only while it computes.
    pub(crate) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let turn = self.turn().await;
        let done = work();
        turn.end().await;
        done
    }

    /// Waits for a turn.
    pub(crate) async fn turn(&self) -> ComputePermit<'_> {
        ComputePermit(self.0.acquire().await.expect("the semaphore is never closed"))
    }
}

/// A request's turn to compute.
pub(crate) struct ComputePermit<'a>(SemaphorePermit<'a>);

impl ComputePermit<'_> {
    /// Lets other ready tasks run, and passes the turn on.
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
