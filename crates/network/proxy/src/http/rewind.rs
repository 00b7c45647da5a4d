//! A request body that can be taken back from an HTTP/2 stream that the replica has refused, even while the client is still sending it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;

use super::body::{Polled, RequestBody};

/// A handle to the body of one attempt. It is empty once the body has moved on to the next.
#[derive(Clone)]
pub(super) struct RewindableBody(Arc<Mutex<Option<Recording>>>);

struct Recording {
    source: RequestBody,
    /// The bytes that this attempt has read; `None` if they can no longer be replayed.
    sent: Option<Vec<u8>>,
    /// The bytes that earlier attempts have read, which come before the rest of `source`.
    unsent: Vec<u8>,
}

impl RewindableBody {
    fn new(source: RequestBody, unsent: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(Some(Recording { source, sent: Some(Vec::new()), unsent }))))
    }

    /// Makes `body` rewindable, and returns a handle to it; `None` if there is no body.
    pub(super) fn wrap(body: &mut RequestBody) -> Option<Self> {
        let handle = match std::mem::take(body) {
            RequestBody::Empty => return None,
            RequestBody::Rewindable(handle) => handle,
            source => Self::new(source, Vec::new()),
        };
        *body = RequestBody::Rewindable(handle.clone());
        Some(handle)
    }

    /// Returns the body from its start; `None` after trailers, an error, or more than [`RequestBody::MAX_REPLAY_BYTES`].
    pub(super) fn rewind(self) -> Option<RequestBody> {
        let Recording { source, sent, unsent } = self.0.lock().take()?;
        Some(RequestBody::Rewindable(Self::new(source, [sent?, unsent].concat())))
    }

    pub(super) fn stop_recording(self) {
        if let Some(recording) = &mut *self.0.lock() {
            recording.sent = None;
        }
    }

    pub(super) fn poll_frame(&self, context: &mut Context<'_>) -> Polled {
        let mut recording = self.0.lock();
        let Some(Recording { source, sent, unsent }) = &mut *recording else {
            return Poll::Ready(Some(Err("the request has moved to another stream".into())));
        };
        let frame = if !unsent.is_empty() {
            Ok(Frame::data(bytes::Bytes::from(std::mem::take(unsent))))
        } else if let Some(frame) = ready!(Pin::new(&mut *source).poll_frame(context)) {
            frame
        } else {
            // A body must not be polled after its end.
            *source = RequestBody::Empty;
            return Poll::Ready(None);
        };
        if let Some(copy) = sent.as_mut()
            && let Some(data) = frame.as_ref().ok().and_then(Frame::data_ref)
            && (copy.len() + data.len()) as u64 <= RequestBody::MAX_REPLAY_BYTES
        {
            copy.extend_from_slice(data);
        } else {
            *sent = None;
        }
        Poll::Ready(Some(frame))
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|recording| recording.unsent.is_empty() && recording.source.is_end_stream())
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        let length =
            |recording: &Recording| recording.source.size_hint().exact()?.checked_add(recording.unsent.len() as u64);
        self.0.lock().as_ref().and_then(length).map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
