//! Request and response bodies. They are streamed rather than buffered.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::BoxError;
use super::compress::Gzip;
use super::incoming::IncomingBody;
use super::pool::Lease;
use super::request::Exchange;
use super::rewind::RewindableBody;
use super::unsent::UnsentData;

pub(super) type Polled = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

/// The body of an upstream request. Defaults to empty.
#[derive(Default)]
pub(super) enum RequestBody {
    #[default]
    Empty,
    Streaming(IncomingBody, Arc<UploadProgress>),
    /// The remainder of a buffered body that is replayed for a retry.
    Replayed(Bytes),
    Rewindable(RewindableBody),
}

/// The state of an [`RequestBody`], for the task that waits for the response.
#[derive(Default)]
pub(super) struct UploadProgress {
    /// The size limit, in bytes.
    limit: u64,
    pub(super) bytes: AtomicU64,
    /// True if the client aborted the upload or sent malformed data.
    pub(super) has_failed: AtomicBool,
    /// True once the last byte was taken for sending.
    pub(super) is_complete: AtomicBool,
    /// The body's length and its bytes so far, if it is buffered for retries.
    copy: Option<(u64, Mutex<Vec<u8>>)>,
}

impl UploadProgress {
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes.load(Relaxed) > self.limit
    }

    /// Returns a replay of the body, if it was buffered completely.
    pub(super) fn repeat(&self) -> Option<RequestBody> {
        let (length, bytes) = self.copy.as_ref().map(|(length, bytes)| (*length, bytes.lock()))?;
        (bytes.len() as u64 == length).then(|| RequestBody::Replayed(bytes.clone().into()))
    }
}

impl RequestBody {
    /// The maximum size of a body that is buffered for retries, in bytes.
    pub(super) const MAX_REPLAY_BYTES: u64 = 16 << 10;

    /// Creates a body that fails after `limit` bytes. With `buffer_for_retry`, a short body is buffered for retries.
    pub(super) fn new(body: IncomingBody, limit: u64, buffer_for_retry: bool) -> Self {
        if body.is_end_stream() {
            return Self::Empty;
        }
        let length = body.size_hint().exact().filter(|length| buffer_for_retry && *length <= Self::MAX_REPLAY_BYTES);
        let copy = length.map(|length| (length, Mutex::default()));
        Self::Streaming(body, Arc::new(UploadProgress { limit, copy, ..UploadProgress::default() }))
    }

    /// Returns the upload's progress; `None` unless the body is streamed from the client.
    pub(super) fn progress(&self) -> Option<Arc<UploadProgress>> {
        if let Self::Streaming(_, progress) = self { Some(Arc::clone(progress)) } else { None }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let (body, progress) = match self.get_mut() {
            Self::Empty => return Poll::Ready(None),
            Self::Replayed(bytes) => return take_frame(bytes),
            Self::Rewindable(body) => return body.poll_frame(context),
            Self::Streaming(body, progress) => (body, progress),
        };
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => {
                progress.bytes.fetch_add(length(frame), Relaxed);
                if let Some(((_, copy), data)) = progress.copy.as_ref().zip(frame.data_ref()) {
                    copy.lock().extend_from_slice(data);
                }
            }
            Some(Err(_)) => progress.has_failed.store(true, Relaxed),
            None => {}
        }
        if progress.is_too_large() {
            return Poll::Ready(Some(Err("request body too large".into())));
        }
        let is_trailers = matches!(&frame, Some(Ok(frame)) if frame.is_trailers());
        // hyper stops polling as soon as it knows that no data is left.
        if frame.is_none() || is_trailers || body.is_end_stream() || body.size_hint().exact() == Some(0) {
            progress.is_complete.store(true, Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Streaming(body, _) => body.is_end_stream(),
            Self::Replayed(bytes) => bytes.is_empty(),
            Self::Rewindable(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Streaming(body, _) => body.size_hint(),
            Self::Replayed(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Rewindable(body) => body.size_hint(),
        }
    }
}

/// Yields `bytes` as a single frame, then end of stream.
fn take_frame(bytes: &mut Bytes) -> Polled {
    Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
}

/// The body of a response.
pub(super) enum Content {
    Fixed(Bytes),
    Replica(Lease),
    Compressed(Box<Gzip>),
}

impl Body for Content {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            Self::Fixed(bytes) => take_frame(bytes),
            Self::Replica(lease) => Pin::new(lease).poll_frame(context),
            Self::Compressed(gzip) => gzip.poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Fixed(bytes) => bytes.is_empty(),
            Self::Replica(lease) => lease.is_end_stream(),
            Self::Compressed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Fixed(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Replica(lease) => lease.size_hint(),
            Self::Compressed(_) => SizeHint::default(),
        }
    }
}

/// The body of a downstream response. Dropping it ends the exchange.
pub(super) struct ResponseBody {
    content: Content,
    exchange: Exchange,
    /// A body error, deferred until the next poll.
    failure: Option<BoxError>,
}

impl ResponseBody {
    pub(super) const fn new(content: Content, exchange: Exchange) -> Self {
        Self { content, exchange, failure: None }
    }
}

impl Body for ResponseBody {
    type Data = UnsentData;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<UnsentData>, BoxError>>> {
        if let Some(failure) = self.failure.take() {
            return Poll::Ready(Some(Err(failure)));
        }
        if matches!(self.content, Content::Replica(_)) && self.exchange.is_revoked() {
            return Poll::Ready(Some(Err("the mesh policy no longer allows the request".into())));
        }
        let polled = Pin::new(&mut self.content).poll_frame(context);
        self.exchange.set_waiting(polled.is_pending());
        self.exchange.set_unread(polled.is_ready());
        self.exchange.is_truncated = match &polled {
            Poll::Ready(None) => false,
            Poll::Ready(Some(Ok(frame))) => {
                frame.is_data() && self.content.size_hint().exact() != Some(0) && !self.content.is_end_stream()
            }
            Poll::Ready(Some(Err(_))) | Poll::Pending => true,
        };
        match ready!(polled) {
            Some(Ok(frame)) => {
                self.exchange.bytes += length(&frame);
                Poll::Ready(Some(Ok(frame.map_data(|bytes| UnsentData::new(bytes, self.exchange.busy.clone())))))
            }
            // On an error, hyper drops its unsent data, and clients retry a request for which they received nothing.
            Some(Err(failure)) => {
                self.failure = Some(failure);
                context.waker().wake_by_ref();
                Poll::Pending
            }
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.failure.is_none() && self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

fn length(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}
