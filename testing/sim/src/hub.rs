use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::network::{Network, Site};
use crate::outcome::Failure;
use crate::server::Server;
use crate::trace::Trace;
use crate::volumes::SharedVolumes;

/// The state that all parts of a simulated world share: the network, the running servers, and the first failure.
#[derive(Debug)]
pub(crate) struct Hub {
    pub(crate) network: Network,
    pub(crate) trace: Trace,
    /// The running servers.
    servers: Mutex<Vec<Option<Arc<Server>>>>,
    failure: Mutex<Option<Failure>>,
    faults: Mutex<BTreeMap<&'static str, u64>>,
    volumes: Mutex<SharedVolumes>,
    /// The URL of each server. A stopped server keeps its last one.
    addresses: Mutex<Vec<String>>,
    /// The number of each server's current start, or 0 while it is down.
    incarnations: Mutex<Vec<u64>>,
}

/// The reason why a request has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// There is no server at this URL.
    Refused,
    /// No response came, so the request may have been executed or not.
    Lost,
}

impl Hub {
    /// Creates a hub for this many servers, none of which runs yet.
    pub(crate) fn new(network: Network, servers: usize) -> Self {
        Self {
            network,
            trace: Trace::start(),
            servers: Mutex::new(vec![None; servers]),
            failure: Mutex::default(),
            faults: Mutex::default(),
            volumes: Mutex::default(),
            addresses: Mutex::new(vec![String::new(); servers]),
            incarnations: Mutex::new(vec![0; servers]),
        }
    }

    /// Changes the URL of a server. The old one no longer works.
    pub(crate) fn set_address(&self, number: usize, url: String) {
        self.addresses()[number] = url;
    }

    /// Returns the URL of a server.
    pub(crate) fn address(&self, number: usize) -> String {
        self.addresses()[number].clone()
    }

    /// Returns the number of the server at this URL, or `None` if it has moved away.
    pub(crate) fn find(&self, url: &str) -> Option<usize> {
        self.addresses().iter().position(|address| address == url)
    }

    fn addresses(&self) -> MutexGuard<'_, Vec<String>> {
        self.addresses.lock()
    }

    /// Sets the number of a server's current start.
    pub(crate) fn set_incarnation(&self, number: usize, incarnation: u64) {
        self.incarnations.lock()[number] = incarnation;
    }

    /// Returns the server with this number, if it runs.
    pub(crate) fn server(&self, number: usize) -> Option<Arc<Server>> {
        self.servers().get(number).cloned().flatten()
    }

    /// Returns the running servers.
    pub(crate) fn running(&self) -> Vec<Arc<Server>> {
        self.servers().iter().flatten().cloned().collect()
    }

    /// Connects a server to the network, or disconnects it. Returns the previous one.
    pub(crate) fn set_server(&self, number: usize, server: Option<Arc<Server>>) -> Option<Arc<Server>> {
        std::mem::replace(&mut self.servers()[number], server)
    }

    /// Disconnects all servers from the network.
    pub(crate) fn clear_servers(&self) {
        self.servers().fill(None);
    }

    /// True if this server has not crashed since the start `incarnation`.
    pub(crate) fn is_current(&self, number: usize, incarnation: u64) -> bool {
        self.incarnations.lock()[number] == incarnation
    }

    /// Sends a request to the server with the URL `to`, as over HTTP. The server handles it even if the client no
    /// longer waits for the response.
    pub(crate) async fn request<T, F>(
        self: &Arc<Self>,
        from: Site,
        to: &str,
        patience: Duration,
        handle: impl FnOnce(Arc<Server>) -> F + Send + 'static,
    ) -> Result<T, NoResponse>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send,
    {
        let Some(to) = self.find(to) else { return Err(NoResponse::Refused) };
        let until = Instant::now() + patience;
        let (reply, answer) = oneshot::channel();
        let hub = Arc::clone(self);
        tokio::spawn(async move {
            if !hub.network.carry(from, to).await {
                return;
            }
            let Some(server) = hub.server(to) else {
                if hub.network.carry(to, from).await {
                    let _ = reply.send(Err(NoResponse::Refused));
                }
                return;
            };
            let incarnation = server.incarnation;
            let done = handle(server).await;
            if hub.is_current(to, incarnation) && hub.network.carry(to, from).await {
                let _ = reply.send(Ok(done));
            }
        });
        match timeout_at(until, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => {
                sleep_until(until).await;
                Err(NoResponse::Lost)
            }
            Err(_) => Err(NoResponse::Lost),
        }
    }

    /// Records that an invariant is broken. Only the first failure of a run counts.
    pub(crate) fn fail(&self, invariant: &'static str, message: impl Into<String>) {
        let message = message.into();
        self.trace.note(format!("BROKEN {invariant}: {message}"));
        let mut failure = self.failure.lock();
        failure.get_or_insert_with(|| Failure { invariant, message, at: self.trace.elapsed() });
    }

    /// Records the result of an invariant's check.
    pub(crate) fn check(&self, invariant: &'static str, result: Result<(), String>) {
        if let Err(message) = result {
            self.fail(invariant, message);
        }
    }

    /// Returns the volumes that machines share.
    pub(crate) fn volumes(&self) -> MutexGuard<'_, SharedVolumes> {
        self.volumes.lock()
    }

    /// Returns the first failure, if there is one.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.lock().clone()
    }

    /// Counts a fault and adds it to the trace.
    pub(crate) fn fault(&self, kind: &'static str, text: impl Into<String>) {
        *self.faults.lock().entry(kind).or_default() += 1;
        self.trace.note(format!("{kind}: {}", text.into()));
    }

    /// Returns the number of faults so far, by kind.
    pub(crate) fn faults(&self) -> BTreeMap<&'static str, u64> {
        let mut faults = self.faults.lock().clone();
        let [_, lost, duplicated] = self.network.counts();
        faults.insert("lost message", lost);
        faults.insert("duplicated message", duplicated);
        faults
    }

    fn servers(&self) -> MutexGuard<'_, Vec<Option<Arc<Server>>>> {
        self.servers.lock()
    }
}
