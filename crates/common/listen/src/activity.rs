use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use tokio::task::AbortHandle;

/// The flag of a connection that has lost its slot.
const EVICTED: u64 = 1;
/// The flag of a connection that an eviction has skipped because it was busy. It must tell the pool when it is idle again.
const SKIPPED: u64 = 2;
/// The unit in which the bits above the flags count work in progress.
const WORK: u64 = 4;

/// The work in progress on a connection, and the task that serves it.
///
/// The count and the flags share one atomic. So a request needs no lock, and it either begins before an eviction or learns of it.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    state: AtomicU64,
    task: OnceLock<AbortHandle>,
}

/// The state of a connection after a piece of work has ended.
pub(crate) enum AfterWork {
    Busy,
    Idle,
    IdleAndSkipped,
}

impl Activity {
    /// Counts a piece of work. Returns true if the connection was idle.
    pub(crate) fn begin(&self) -> bool {
        self.state.fetch_add(WORK, AcqRel) < WORK
    }

    /// Ends a piece of work.
    pub(crate) fn end(&self) -> AfterWork {
        match self.state.fetch_sub(WORK, AcqRel) - WORK {
            WORK.. => AfterWork::Busy,
            flags if flags & SKIPPED == 0 => AfterWork::Idle,
            _ => AfterWork::IdleAndSkipped,
        }
    }

    /// Marks an idle connection as evicted and returns true, or marks a busy one as skipped.
    pub(crate) fn try_evict(&self) -> bool {
        self.state.update(AcqRel, Acquire, |state| state | if state < WORK { EVICTED } else { SKIPPED }) < WORK
    }

    pub(crate) fn clear_skipped(&self) {
        self.state.fetch_and(!SKIPPED, AcqRel);
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.state.load(Acquire) & EVICTED != 0
    }

    pub(crate) fn set_task(&self, task: AbortHandle) {
        // The task is set only once, by the listener that has started it.
        let _ = self.task.set(task);
        // Another thread may have evicted the connection and found no task. Unlike a load, this is ordered with `try_evict`.
        if self.state.fetch_or(0, AcqRel) & EVICTED != 0 {
            self.abort();
        }
    }

    /// Aborts the task, which closes the connection.
    pub(crate) fn abort(&self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }
}
