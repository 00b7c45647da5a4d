use std::convert::Infallible;
use std::io;
use std::panic::resume_unwind;

use icefield_client::send_untrusted;
use reqwest::{RequestBuilder, Response};
use rustix::fs::Uid;
use rustix::thread::set_thread_res_uid;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The network identity with which a sink is contacted. Firewall rules match a socket by the UID that created it.
#[derive(Debug, Clone)]
pub(in crate::log_sinks) enum Network {
    /// Sockets belong to the agent's UID. Used for log sinks that operators define.
    Agent,
    /// Sockets are created on a thread with the UID of a namespace, and so follow its policy. The thread ends with the last clone.
    Tenant { runtime: Handle, _alive: mpsc::Sender<Infallible> },
}

impl Network {
    /// Starts a thread with the effective UID `user`. The agent must be root.
    pub(super) fn for_tenant(user: u32) -> io::Result<Self> {
        let (sender, started) = std::sync::mpsc::channel();
        let (alive, mut dropped) = mpsc::channel(1);
        std::thread::Builder::new().name("tenant-requests".into()).spawn(move || {
            // The real and saved IDs stay root's, so that nobody gains the right to signal or trace the agent.
            let changed = set_thread_res_uid(Uid::ROOT, Uid::from_raw(user), Uid::ROOT);
            // The caller waits for the result, so sending cannot fail.
            match changed.map_err(Into::into).and_then(|()| Builder::new_current_thread().enable_all().build()) {
                Ok(runtime) => {
                    let _ = sender.send(Ok(runtime.handle().clone()));
                    runtime.block_on(dropped.recv());
                }
                Err(error) => {
                    let _ = sender.send(Err(error));
                }
            }
        })?;
        Ok(Self::Tenant { runtime: started.recv().map_err(io::Error::other)??, _alive: alive })
    }

    /// Runs a future that opens sockets. They can be used on any thread afterwards.
    pub(super) async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let Self::Tenant { runtime, .. } = self else { return future.await };
        // A set aborts its tasks when it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(future, runtime);
        // The runtime outlives `self`, so the task was not cancelled.
        task.join_next()
            .await
            .expect("a task was just spawned on the JoinSet")
            .unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }

    pub(super) async fn send(&self, request: RequestBuilder) -> reqwest::Result<Response> {
        match self {
            Self::Agent => send_untrusted(request).await,
            Self::Tenant { .. } => self.run(async move { request.send().await }).await,
        }
    }
}
