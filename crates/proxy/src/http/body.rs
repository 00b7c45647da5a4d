//! The bodies of requests and answers. They are streamed, and never held as a whole.

use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::Version;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::BoxError;
use super::compress::Gzip;
use super::pool::Lease;
use super::request::Exchange;
use crate::lock;

pub(super) type Polled = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

/// The body of a request on its way to a replica. The default is an empty one.
#[derive(Default)]
pub(super) enum Upload {
    #[default]
    Empty,
    Arriving(Incoming, Arc<UploadProgress>),
    /// The rest of a body that is sent again.
    Repeated(Bytes),
}

/// The state of an [`Upload`], for the task that waits for the answer.
#[derive(Default)]
pub(super) struct UploadProgress {
    /// The most bytes that are allowed.
    limit: u64,
    /// The protocol in which the body arrives.
    version: Version,
    pub(super) bytes: AtomicU64,
    /// True if the client has broken off, or sent something malformed.
    pub(super) has_failed: AtomicBool,
    /// The length of the body and its bytes so far, if they are kept.
    copy: Option<(u64, Mutex<Vec<u8>>)>,
}

impl UploadProgress {
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes.load(Relaxed) > self.limit
    }

    /// Returns the same body again, if all of it was kept.
    pub(super) fn repeat(&self) -> Option<Upload> {
        let (length, bytes) = self.copy.as_ref().map(|(length, bytes)| (*length, lock(bytes)))?;
        (bytes.len() as u64 == length).then(|| Upload::Repeated(bytes.clone().into()))
    }
}

impl Upload {
    /// The longest body of which a copy is kept, in bytes.
    const MAX_COPY: u64 = 16 << 10;

    /// Creates a body that fails after `limit` bytes. With `keeps_copy`, a short one can be repeated.
    pub(super) fn new(body: Incoming, version: Version, limit: u64, keeps_copy: bool) -> Self {
        if body.is_end_stream() {
            return Self::Empty;
        }
        let length = body.size_hint().exact().filter(|length| keeps_copy && *length <= Self::MAX_COPY);
        let copy = length.map(|length| (length, Mutex::default()));
        Self::Arriving(body, Arc::new(UploadProgress { limit, version, copy, ..UploadProgress::default() }))
    }

    /// Returns its state; `None` if nothing is to arrive.
    pub(super) fn progress(&self) -> Option<Arc<UploadProgress>> {
        if let Self::Arriving(_, progress) = self { Some(Arc::clone(progress)) } else { None }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let (body, progress) = match self.get_mut() {
            Self::Empty => return Poll::Ready(None),
            Self::Repeated(bytes) => return take_frame(bytes),
            Self::Arriving(body, progress) => (body, progress),
        };
        let frame = ready!(poll_incoming(body, progress.version, context));
        match &frame {
            Some(Ok(frame)) => {
                progress.bytes.fetch_add(length(frame), Relaxed);
                if let Some(((_, copy), data)) = progress.copy.as_ref().zip(frame.data_ref()) {
                    lock(copy).extend_from_slice(data);
                }
            }
            Some(Err(_)) => progress.has_failed.store(true, Relaxed),
            None => {}
        }
        if progress.is_too_large() {
            return Poll::Ready(Some(Err("the body is too large".into())));
        }
        // Some servers merge trailers into the headers, which would let a client forge those of the gateway.
        Poll::Ready(frame.filter(|frame| !frame.as_ref().is_ok_and(Frame::is_trailers)))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Arriving(body, _) => body.is_end_stream(),
            Self::Repeated(bytes) => bytes.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Arriving(body, _) => body.size_hint(),
            Self::Repeated(bytes) => SizeHint::with_exact(bytes.len() as u64),
        }
    }
}

/// Returns the next frame of a body that arrives in the protocol `version`. The library takes a reset of HTTP/2 with `NO_ERROR` for the
/// end, which would let a part of a body pass for all of it.
pub(super) fn poll_incoming(body: &mut Incoming, version: Version, context: &mut Context<'_>) -> Polled {
    Poll::Ready(match ready!(Pin::new(&mut *body).poll_frame(context)) {
        None if version == Version::HTTP_2 && !body.is_end_stream() => Some(Err("the stream was reset".into())),
        frame => frame.map(|frame| Ok(frame?)),
    })
}

/// Returns all `bytes` as one frame, and the end after that.
fn take_frame(bytes: &mut Bytes) -> Polled {
    Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
}

/// The body of an answer.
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

/// The body of an answer on its way to the client. The exchange ends when it is dropped.
pub(super) struct Download {
    content: Content,
    exchange: Exchange,
    /// The error of the content, until the next poll.
    failure: Option<BoxError>,
}

impl Download {
    pub(super) const fn new(content: Content, exchange: Exchange) -> Self {
        Self { content, exchange, failure: None }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        if let Some(failure) = self.failure.take() {
            return Poll::Ready(Some(Err(failure)));
        }
        if matches!(self.content, Content::Replica(_)) && self.exchange.is_revoked() {
            return Poll::Ready(Some(Err("the rules no longer allow the request".into())));
        }
        let polled = Pin::new(&mut self.content).poll_frame(context);
        self.exchange.set_waiting(polled.is_pending());
        self.exchange.set_unread(polled.is_ready());
        match ready!(polled) {
            Some(Ok(frame)) => {
                self.exchange.bytes += length(&frame);
                Poll::Ready(Some(Ok(frame)))
            }
            // At an error, the library drops what it has not sent yet. Clients repeat a request to which they got no byte.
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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use hyper::{Request, Response};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Sends a request of HTTP/2 with the body `ab`, and then the frame `last`. Returns true if its upload ends without an error.
    async fn is_complete(last: &[u8]) -> bool {
        let ((near, mut far), (sender, mut receiver)) =
            (tokio::io::duplex(1_000), tokio::sync::mpsc::unbounded_channel());
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            sender.send(Upload::new(request.into_body(), Version::HTTP_2, u64::MAX, false)).unwrap();
            std::future::pending::<Result<Response<String>, BoxError>>()
        });
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(near), service));
        let [settings, head, data] = [
            &b"\0\0\0\x04\0\0\0\0\0"[..],
            b"\0\0\x06\x01\x04\0\0\0\x01\x83\x86\x84\x01\x01a",
            b"\0\0\x02\0\0\0\0\0\x01ab",
        ];
        far.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", settings, head, data].concat()).await.unwrap();
        let mut upload = receiver.recv().await.unwrap();
        let mut next = async || poll_fn(|context| Pin::new(&mut upload).poll_frame(context)).await;
        assert_eq!(next().await.unwrap().unwrap().into_data().unwrap(), "ab");
        far.write_all(last).await.unwrap();
        loop {
            match next().await {
                Some(Ok(_)) => {}
                end => return end.is_none(),
            }
        }
    }

    #[tokio::test]
    async fn an_upload_that_is_reset_without_an_error_is_not_complete() {
        let (end_stream, reset) = (b"\0\0\0\0\x01\0\0\0\x01", b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\0");
        assert_eq!([is_complete(end_stream).await, is_complete(reset).await], [true, false]);
    }
}
