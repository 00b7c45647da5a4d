//! The requests of a connection for HTTP/2, run by the connection's own task.
//!
//! As tasks of their own they would wait behind all other connections of a burst, on the way to their replicas and on the way back.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hyper::rt::Executor;

use crate::lock;

type Stream = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The executor of one connection's requests.
#[derive(Clone)]
pub(super) enum Streams {
    /// They are polled by [`Streams::run_beside`]. This is the list of those that it has not seen yet.
    Inline(Arc<Mutex<Vec<Stream>>>),
    /// Each gets a task, so that thousands of them can use all processors.
    Spawned,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        match self {
            Self::Inline(new) => lock(new).push(Box::pin(stream)),
            Self::Spawned => drop(tokio::spawn(stream)),
        }
    }
}

impl Streams {
    /// Runs the requests until their `connection` ends.
    pub(super) async fn run_beside(self, connection: impl Future<Output = ()>) {
        let Self::Inline(new) = self else { return connection.await };
        let (mut connection, mut running) = (pin!(connection), FuturesUnordered::new());
        poll_fn(|context| {
            // Answers come first, so that the connection sends them in this turn.
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            let polled = connection.as_mut().poll(context);
            running.extend(lock(&new).drain(..));
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            polled
        })
        .await;
    }
}
