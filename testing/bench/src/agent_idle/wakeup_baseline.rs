use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::usage::time_of;
use crate::Failure;

/// A thread that wakes up four times a second and does nothing. It shows the cost of wake-ups on this machine at this
/// time.
pub(super) struct WakeupBaseline {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    task: PathBuf,
}

impl WakeupBaseline {
    const EACH: Duration = Duration::from_millis(250);

    pub(super) fn start() -> Result<Self, Failure> {
        let over = Arc::new(AtomicBool::new(false));
        let is_over = Arc::clone(&over);
        let (sender, receiver) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let _ = sender.send(rustix::thread::gettid());
            while !is_over.load(Ordering::Relaxed) {
                std::thread::sleep(Self::EACH);
            }
        });
        let task = format!("/proc/self/task/{}", receiver.recv()?.as_raw_nonzero()).into();
        Ok(Self { over, thread: Some(thread), task })
    }

    /// Returns the CPU time that the thread has used, in nanoseconds.
    pub(super) fn time(&self) -> Result<u64, Failure> {
        time_of(&self.task)
    }
}

impl Drop for WakeupBaseline {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
