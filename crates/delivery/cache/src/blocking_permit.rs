use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc::error::{SendTimeoutError, TrySendError};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// A permit to block a thread on a slow client. It combines a global and a per-client semaphore permit. There are fewer permits than
/// blocking threads, so that other work is not starved.
pub(crate) struct BlockingPermit {
    /// The time after which a client that reads nothing times out.
    stall_timeout: Duration,
    progress: ReadProgress,
    _permits: [OwnedSemaphorePermit; 2],
}

/// Counts the chunks that a client has read, to tell a slow client from a stalled one.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadProgress(Arc<AtomicU64>);

impl ReadProgress {
    /// Records that the client has read another chunk.
    pub(crate) fn note(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl BlockingPermit {
    pub(crate) fn new(permits: [OwnedSemaphorePermit; 2], stall_timeout: Duration) -> Self {
        Self { stall_timeout, progress: ReadProgress::default(), _permits: permits }
    }

    /// Returns the counter to increment whenever the client reads a chunk.
    pub(crate) fn progress(&self) -> ReadProgress {
        self.progress.clone()
    }

    /// Sends the next part of a response. If the channel is full, blocks for as long as the client makes progress.
    ///
    /// # Errors
    /// The client disconnected or stalled.
    pub(crate) fn send<T>(&self, to: &mpsc::Sender<T>, next: T) -> io::Result<()> {
        let mut next = match to.try_send(next) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Full(next)) => next,
            Err(TrySendError::Closed(_)) => return Err(io::ErrorKind::BrokenPipe.into()),
        };
        loop {
            let before = self.progress.0.load(Ordering::Relaxed);
            match Handle::current().block_on(to.send_timeout(next, self.stall_timeout)) {
                Ok(()) => return Ok(()),
                Err(SendTimeoutError::Closed(_)) => return Err(io::ErrorKind::BrokenPipe.into()),
                Err(SendTimeoutError::Timeout(again)) if self.progress.0.load(Ordering::Relaxed) != before => {
                    next = again
                }
                Err(SendTimeoutError::Timeout(_)) => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the client to read"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::sync::Semaphore;
    use tokio::task::spawn_blocking;

    use super::*;

    fn permit(stall_timeout: Duration) -> BlockingPermit {
        let places = Arc::new(Semaphore::new(2));
        let permits = [Arc::clone(&places), places].map(|places| places.try_acquire_owned().unwrap());
        BlockingPermit::new(permits, stall_timeout)
    }

    #[tokio::test]
    async fn stalled_client_releases_its_thread() {
        let permit = permit(Duration::from_millis(50));
        let (sender, receiver) = mpsc::channel(1);
        let began = Instant::now();
        let sent = spawn_blocking(move || (permit.send(&sender, 1), permit.send(&sender, 2))).await.unwrap();
        sent.0.unwrap();
        assert_eq!(sent.1.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(began.elapsed() >= Duration::from_millis(50));
        drop(receiver);
    }

    #[tokio::test]
    async fn slow_client_that_makes_progress_does_not_time_out() {
        let permit = permit(Duration::from_secs(2));
        let progress = permit.progress();
        let (sender, mut receiver) = mpsc::channel(1);
        let sending = spawn_blocking(move || [1, 2].map(|next| permit.send(&sender, next).is_ok()));
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(250)).await;
            progress.note();
        }
        assert_eq!((receiver.recv().await, receiver.recv().await), (Some(1), Some(2)));
        assert_eq!(sending.await.unwrap(), [true, true]);
    }

    #[tokio::test]
    async fn no_thread_waits_for_a_client_that_is_gone() {
        let permit = permit(Duration::from_secs(600));
        let (sender, receiver) = mpsc::channel(1);
        let sending = spawn_blocking(move || [1, 2, 3].map(|next| permit.send(&sender, next).is_ok()));
        while receiver.is_empty() && !sending.is_finished() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        drop(receiver);
        assert_eq!(sending.await.unwrap(), [true, false, false]);
    }
}
