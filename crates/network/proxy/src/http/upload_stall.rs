//! Detects that a replica has stopped reading the request bodies on an HTTP/2 connection.
//!
//! One unread upload can use up the flow control window of the whole connection, which then blocks the uploads of all other clients. hyper
//! does not show the window. But it polls a body for the next frame only after it could send the last one.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, SizeHint};
use parking_lot::Mutex;

use super::BoxError;
use super::body::{Polled, RequestBody};

/// The time without progress after which new requests avoid a connection. A false alarm only costs another connection.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_millis(200);

/// The request bodies of one connection.
#[derive(Default)]
pub(super) struct Uploads(Mutex<Backlog>);

#[derive(Default)]
struct Backlog {
    /// The number of bodies with a frame that hyper has taken, but not sent.
    bodies: usize,
    /// The time since which none of them has been sent; `None` if there are none.
    since: Option<Instant>,
}

impl Uploads {
    pub(super) fn watch(self: &Arc<Self>, body: RequestBody) -> WatchedBody {
        WatchedBody { body, uploads: Arc::clone(self), has_unsent_frame: false }
    }

    pub(super) fn are_stalled(&self) -> bool {
        self.0.lock().since.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT)
    }
}

/// A request body that reports to [`Uploads`].
pub(super) struct WatchedBody {
    body: RequestBody,
    uploads: Arc<Uploads>,
    has_unsent_frame: bool,
}

impl WatchedBody {
    fn release_frame(&mut self) {
        if std::mem::take(&mut self.has_unsent_frame) {
            let mut backlog = self.uploads.0.lock();
            backlog.bodies -= 1;
            backlog.since = (backlog.bodies > 0).then(Instant::now);
        }
    }
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        self.release_frame();
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if matches!(polled, Poll::Ready(Some(Ok(_)))) {
            self.has_unsent_frame = true;
            let mut backlog = self.uploads.0.lock();
            backlog.bodies += 1;
            backlog.since.get_or_insert_with(Instant::now);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.release_frame();
    }
}
