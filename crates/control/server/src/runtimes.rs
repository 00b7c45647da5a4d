//! A server's Tokio runtimes, separated by priority, so that no work queues behind less important work.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// The runtimes beside the one that has started the server. That one is left to Raft, and accepts connections.
#[derive(Debug)]
pub(crate) struct Runtimes {
    /// Runs the leader's loop, the batches of agents' messages, and the requests of other servers.
    pub(crate) control: Handle,
    /// Serves agents and users.
    pub(crate) bulk: Handle,
    owned: Vec<Runtime>,
}

impl Runtimes {
    /// Starts the threads.
    pub(crate) fn start() -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let start =
            |name, threads| Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build();
        let control = start("control", (cores / 4).clamp(1, 2))?;
        // From here on `Drop` ends it, also if the second one cannot start.
        let mut runtimes =
            Self { control: control.handle().clone(), bulk: control.handle().clone(), owned: vec![control] };
        let bulk = start("bulk", (cores / 2).clamp(1, 8))?;
        runtimes.bulk = bulk.handle().clone();
        runtimes.owned.push(bulk);
        Ok(runtimes)
    }

    /// Leaves all work on the current runtime. That is enough for a cluster on one machine.
    pub(crate) fn shared() -> Self {
        Self { control: Handle::current(), bulk: Handle::current(), owned: Vec::new() }
    }

    /// Returns the control and bulk runtimes, unless they are the current one.
    pub(crate) fn separate(&self) -> Option<[Handle; 2]> {
        (!self.owned.is_empty()).then(|| [self.control.clone(), self.bulk.clone()])
    }
}

impl Drop for Runtimes {
    fn drop(&mut self) {
        // A plain drop would block, which a task must not do.
        self.owned.drain(..).for_each(Runtime::shutdown_background);
    }
}
