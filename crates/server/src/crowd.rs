use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// The threads that serve agents and users. Raft, the leader's loop and the requests of other servers stay on the server's
/// first runtime, so that they do not queue behind these clients.
#[derive(Debug)]
pub(crate) struct CrowdRuntime {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    handle: Handle,
}

impl CrowdRuntime {
    pub(crate) fn start() -> io::Result<Self> {
        let threads = (std::thread::available_parallelism().map_or(1, usize::from) / 2).clamp(1, 8);
        let runtime = Builder::new_multi_thread().worker_threads(threads).thread_name("crowd").enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for CrowdRuntime {
    fn drop(&mut self) {
        // A plain drop would block, which a task must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
