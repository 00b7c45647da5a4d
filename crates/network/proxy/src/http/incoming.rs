//! The bodies of requests, and of HTTP/2 responses.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::Version;
use hyper::body::{Body, Incoming, SizeHint};

use super::BoxError;
use super::body::Polled;
use super::linger::LINGER_TIMEOUT;

/// An incoming body.
pub(super) struct IncomingBody {
    /// The body; `None` only while it is dropped.
    body: Option<Incoming>,
    is_http2: bool,
    /// True if the remainder is drained when the body is dropped.
    lingers: bool,
    drops_trailers: bool,
}

impl IncomingBody {
    pub(super) fn new(body: Incoming, version: Version) -> Self {
        Self { body: Some(body), is_http2: version == Version::HTTP_2, lingers: false, drops_trailers: false }
    }

    /// Ends the body before its trailers. Some servers merge them into the headers, which would let a client forge those of the gateway.
    pub(super) const fn drop_trailers(&mut self) {
        self.drops_trailers = true;
    }

    /// Keeps the HTTP/2 stream open for [`LINGER_TIMEOUT`] after the body is dropped. Otherwise a reset immediately follows the response,
    /// and curl 7.88 reports the reset instead.
    pub(super) const fn linger(&mut self) {
        self.lingers = self.is_http2;
    }
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        Poll::Ready(match ready!(Pin::new(body).poll_frame(context)) {
            // hyper treats a reset with `NO_ERROR` as the end of the stream, which would make a truncated body look complete.
            None if self.is_http2 && !self.is_end_stream() => Some(Err("the peer reset the HTTP/2 stream".into())),
            Some(Ok(frame)) if self.drops_trailers && frame.is_trailers() => None,
            frame => frame.map(|frame| Ok(frame?)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for IncomingBody {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take_if(|body| self.lingers && !body.is_end_stream())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let discard = async move {
                while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
            };
            runtime.spawn(async { tokio::time::timeout(LINGER_TIMEOUT, discard).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::{Request, Response};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Sends a request of HTTP/2 with the body `ab`, and then the frame `last`. Returns true if its upload ends without an error.
    async fn is_complete(last: &[u8]) -> bool {
        let (near, mut far) = tokio::io::duplex(1_000);
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            sender.send(IncomingBody::new(request.into_body(), Version::HTTP_2)).unwrap();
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
        let end_stream = b"\0\0\0\0\x01\0\0\0\x01";
        let reset = b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\0";
        assert_eq!([is_complete(end_stream).await, is_complete(reset).await], [true, false]);
    }
}
