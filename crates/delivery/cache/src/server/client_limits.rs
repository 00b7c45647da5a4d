use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Limits;

/// Per-client concurrency limits, shared by all of a client's connections, so that one slow reader cannot starve the others.
#[derive(Debug)]
pub(super) struct ClientLimits {
    /// Limits concurrent NAR transfers to this client.
    pub(super) nar_transfers: Arc<Semaphore>,
    /// Limits the threads blocked on this client.
    pub(super) reader_threads: Arc<Semaphore>,
}

/// The concurrency limits of connected clients.
#[derive(Debug)]
pub(super) struct ClientLimitTable {
    nar_transfers: usize,
    reader_threads: usize,
    by_client: Mutex<HashMap<String, Weak<ClientLimits>>>,
}

impl ClientLimitTable {
    /// Gives each client one of `parts` equal parts of `limits`, but at least one permit of each kind.
    pub(super) fn new(limits: &Limits, parts: usize) -> Self {
        let part = |places: usize| (places / parts).clamp(1, Semaphore::MAX_PERMITS);
        Self {
            nar_transfers: part(limits.nar_transfers),
            reader_threads: part(limits.reader_threads),
            by_client: Mutex::default(),
        }
    }

    /// Returns the limits that this client's connections share.
    pub(super) fn find(&self, name: &str) -> Arc<ClientLimits> {
        let mut by_client = self.by_client.lock();
        if let Some(client) = by_client.get(name).and_then(Weak::upgrade) {
            return client;
        }
        by_client.retain(|_, client| client.strong_count() > 0);
        let semaphore = |places| Arc::new(Semaphore::new(places));
        let client = Arc::new(ClientLimits {
            nar_transfers: semaphore(self.nar_transfers),
            reader_threads: semaphore(self.reader_threads),
        });
        by_client.insert(name.to_owned(), Arc::downgrade(&client));
        client
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_limits_span_all_its_connections() {
        let clients = ClientLimitTable::new(&Limits { nar_transfers: 16, reader_threads: 1, ..Limits::default() }, 4);
        let first = clients.find("n1");
        let second = clients.find("n1");
        let other = clients.find("n2");
        let held: Vec<_> = std::iter::from_fn(|| first.nar_transfers.try_acquire().ok()).collect();
        assert_eq!(held.len(), 4);
        assert!(second.nar_transfers.try_acquire().is_err() && other.nar_transfers.try_acquire().is_ok());
        assert!(first.reader_threads.try_acquire().is_ok());
        drop(held);
        drop((first, second, other));
        clients.find("n3");
        assert_eq!(clients.by_client.lock().len(), 1, "those who are gone are forgotten");
    }
}
