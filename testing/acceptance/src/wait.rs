use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Generous, because the suite checks behaviour and not speed.
const TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats `check` until it succeeds, and returns its result.
///
/// # Panics
/// It has not succeeded after 150 s. The message has its last error.
#[track_caller]
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?} waiting for {what}: {error}"),
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// A thread that repeats a task until this value is dropped.
pub(crate) struct Periodic {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Periodic {
    /// Starts the thread. `pause` lies between the end of one run and the start of the next.
    pub(crate) fn spawn(pause: Duration, mut task: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                task();
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Periodic {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let panicked = self.thread.take().is_some_and(|thread| thread.join().is_err());
        assert!(!panicked || thread::panicking(), "a background task panicked");
    }
}
