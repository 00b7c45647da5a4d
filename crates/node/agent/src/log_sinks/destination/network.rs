use std::future::pending;
use std::io;
use std::panic::resume_unwind;
use std::sync::mpsc;

use icefield_client::send_untrusted;
use icefield_runtime::accounts::TENANT_REQUESTS_UID;
use parking_lot::Mutex;
use reqwest::{RequestBuilder, Response};
use rustix::fs::Uid;
use rustix::thread::set_thread_res_uid;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

/// The network identity with which a sink is contacted. Firewall rules match a socket by the UID that created it.
#[derive(Debug, Clone)]
pub(in crate::log_sinks) enum Network {
    /// Sockets belong to the agent's UID. Used for log sinks that operators define.
    Agent,
    /// Sockets are created on a thread with an unprivileged UID that has no mesh permissions. Used for tenants' log sinks.
    Tenant(Handle),
}

impl Network {
    /// Returns [`Self::Tenant`], and starts its thread on first use. The agent must be root.
    pub(super) fn for_tenants() -> io::Result<Self> {
        static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
        let mut shared = RUNTIME.lock();
        let handle = shared.clone().map_or_else(start_unprivileged_runtime, Ok)?;
        Ok(Self::Tenant(shared.insert(handle).clone()))
    }

    /// Runs a future that opens sockets. They can be used on any thread afterwards.
    pub(super) async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let Self::Tenant(runtime) = self else { return future.await };
        // A set aborts its tasks when it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(future, runtime);
        // The runtime never stops, so the task was not cancelled.
        task.join_next()
            .await
            .expect("a task was just spawned on the JoinSet")
            .unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }

    pub(super) async fn send(&self, request: RequestBuilder) -> reqwest::Result<Response> {
        match self {
            Self::Agent => send_untrusted(request).await,
            Self::Tenant(_) => self.run(async move { request.send().await }).await,
        }
    }
}

fn start_unprivileged_runtime() -> io::Result<Handle> {
    let (sender, started) = mpsc::channel();
    std::thread::Builder::new().name("tenant-requests".into()).spawn(move || {
        // The real and saved IDs stay root's, so that nobody gains the right to signal or trace the agent.
        let dropped = set_thread_res_uid(Uid::ROOT, Uid::from_raw(TENANT_REQUESTS_UID), Uid::ROOT);
        // The caller waits for the result, so sending cannot fail.
        match dropped.map_err(Into::into).and_then(|()| Builder::new_current_thread().enable_all().build()) {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(pending::<()>());
            }
            Err(error) => {
                let _ = sender.send(Err(error));
            }
        }
    })?;
    started.recv().map_err(io::Error::other)?
}
