//! The bodies of requests and answers. They are streamed, and never held as a whole.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::BoxError;
use super::compress::Gzip;
use super::pool::Lease;
use super::request::Exchange;

pub(super) type Polled = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

/// The body of a request on its way to a replica. The default is an empty one.
#[derive(Default)]
pub(super) struct Upload(Option<(Incoming, Arc<UploadProgress>)>);

/// The state of an [`Upload`], for the task that waits for the answer.
#[derive(Default)]
pub(super) struct UploadProgress {
    /// The most bytes that are allowed.
    limit: u64,
    pub(super) bytes: AtomicU64,
    /// True if the client has broken off, or sent something malformed.
    pub(super) has_failed: AtomicBool,
}

impl UploadProgress {
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes.load(Relaxed) > self.limit
    }
}

impl Upload {
    /// Creates a body that fails after `limit` bytes.
    pub(super) fn new(body: Incoming, limit: u64) -> Self {
        Self((!body.is_end_stream()).then(|| (body, Arc::new(UploadProgress { limit, ..UploadProgress::default() }))))
    }

    /// Returns its state; `None` if it is empty.
    pub(super) fn progress(&self) -> Option<Arc<UploadProgress>> {
        self.0.as_ref().map(|(_, progress)| Arc::clone(progress))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some((body, progress)) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => {
                progress.bytes.fetch_add(length(frame), Relaxed);
            }
            Some(Err(_)) => progress.has_failed.store(true, Relaxed),
            None => {}
        }
        if progress.is_too_large() {
            return Poll::Ready(Some(Err("the body is too large".into())));
        }
        // Some servers merge trailers into the headers, which would let a client forge those of the gateway.
        Poll::Ready(frame.filter(|frame| !frame.as_ref().is_ok_and(Frame::is_trailers)).map(|frame| Ok(frame?)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

/// The body of an answer.
pub(super) enum Content {
    Fixed(Bytes),
    Replica { body: Incoming, lease: Lease },
    Compressed(Box<Gzip>),
}

impl Body for Content {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            Self::Fixed(bytes) => Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes))))),
            Self::Replica { body, .. } => Pin::new(body).poll_frame(context).map_err(Into::into),
            Self::Compressed(gzip) => gzip.poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Fixed(bytes) => bytes.is_empty(),
            Self::Replica { body, .. } => body.is_end_stream(),
            Self::Compressed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Fixed(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Replica { body, .. } => body.size_hint(),
            Self::Compressed(_) => SizeHint::default(),
        }
    }
}

/// The body of an answer on its way to the client. The exchange ends when it is dropped.
pub(super) struct Download {
    pub(super) content: Content,
    pub(super) exchange: Exchange,
}

impl Body for Download {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let polled = Pin::new(&mut self.content).poll_frame(context);
        self.exchange.set_waiting(polled.is_pending());
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.exchange.bytes += length(frame);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

fn length(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}
