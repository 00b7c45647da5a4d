//! The bytes of a request in HTTP/1.1.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::Request;
use hyper::body::Body;
use tokio::io::AsyncWrite;

/// The number of bytes from which they are written without a look for more of the body.
const BATCH: usize = 16 << 10;

/// The part of a request that is not sent yet.
pub(super) struct Outgoing<B> {
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that are sent.
    sent: usize,
    /// The body, until its last byte is in `buffer`.
    body: Option<B>,
    /// The bytes that the body still owes; `None` if it is sent in chunks.
    owed: Option<u64>,
}

/// The reason why a request was not sent to its end.
#[derive(Debug, thiserror::Error)]
pub(super) enum UploadError {
    /// The replica would wait for the rest in vain.
    #[error("the body of the request has failed")]
    Body,
    /// The replica may have answered and closed, without reading all of it.
    #[error(transparent)]
    Write(#[from] io::Error),
}

impl<B: Body<Data = Bytes> + Default + Unpin> Outgoing<B> {
    /// Encodes the head of a request, and takes its body. The head must come from `upstream::request_for`, which makes it announce
    /// the length of that body.
    pub(super) fn new(request: &mut Request<B>) -> Self {
        let (uri, mut buffer) = (request.uri(), Vec::with_capacity(512));
        let mut add = |parts: &[&[u8]]| parts.iter().for_each(|part| buffer.extend_from_slice(part));
        // The types of these parts cannot hold a line break, and only a value can hold a space.
        add(&[request.method().as_str().as_bytes(), b" ", uri.path().as_bytes()]);
        if let Some(query) = uri.query() {
            add(&[b"?", query.as_bytes()]);
        }
        add(&[b" HTTP/1.1\r\n"]);
        for (name, value) in request.headers() {
            add(&[name.as_ref(), b": ", value.as_bytes(), b"\r\n"]);
        }
        add(&[b"\r\n"]);
        let body = std::mem::take(request.body_mut());
        let owed = body.size_hint().exact();
        Self { buffer, sent: 0, body: (!body.is_end_stream()).then_some(body), owed }
    }

    /// Writes the request to `stream` as its body arrives.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<Result<(), UploadError>> {
        loop {
            let waits_for_body = self.poll_fill(context)?.is_pending();
            while self.sent < self.buffer.len() {
                match ready!(Pin::new(&mut *stream).poll_write(context, &self.buffer[self.sent..]))? {
                    0 => return Poll::Ready(Err(UploadError::Write(io::ErrorKind::WriteZero.into()))),
                    written => self.sent += written,
                }
            }
            (self.buffer, self.sent) = (Vec::new(), 0);
            if waits_for_body || self.body.is_none() {
                ready!(Pin::new(&mut *stream).poll_flush(context))?;
                return if waits_for_body { Poll::Pending } else { Poll::Ready(Ok(())) };
            }
        }
    }

    /// Encodes the body until there is a batch, or it has ended. So a short one leaves in the same packet as its head.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<(), UploadError>> {
        while let Some(body) = self.body.as_mut().filter(|_| self.buffer.len() < BATCH) {
            let frame = ready!(Pin::new(body).poll_frame(context)).transpose().map_err(|_| UploadError::Body)?;
            let data = frame.and_then(|frame| frame.into_data().ok());
            match (data, &mut self.owed) {
                // It would be read as the last chunk.
                (Some(data), _) if data.is_empty() => {}
                (Some(data), None) => {
                    write!(self.buffer, "{:x}\r\n", data.len())?;
                    self.buffer.reserve(data.len() + 2);
                    self.buffer.extend_from_slice(&data);
                    self.buffer.extend_from_slice(b"\r\n");
                }
                (Some(data), Some(owed)) => {
                    *owed = owed.checked_sub(data.len() as u64).ok_or(UploadError::Body)?;
                    self.buffer.extend_from_slice(&data);
                    self.body.take_if(|_| *owed == 0);
                }
                (None, None) => {
                    self.buffer.extend_from_slice(b"0\r\n\r\n");
                    self.body = None;
                }
                (None, Some(0)) => self.body = None,
                // The replica would take the start of the next request for the rest.
                (None, Some(_)) => return Poll::Ready(Err(UploadError::Body)),
            }
        }
        Poll::Ready(Ok(()))
    }
}
