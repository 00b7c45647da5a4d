//! A connection to a replica in HTTP/1.1.
//!
//! The task of a request writes and reads it, and it has a buffer only while bytes are unread. hyper's client has a task, a channel and
//! two buffers for each connection; BENCHMARKS.md has their cost. Both parse heads with `httparse`, and tests compare them.
//!
//! A connection takes another request only if both messages have ended as their heads announced, and no other byte has come.

mod decode;
mod encode;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, Cursor};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, SizeHint};
use hyper::{Method, Request, Response};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, coop};

use super::BoxError;
use super::body::Polled;
use decode::{AnswerHead, Framing, MalformedAnswer};
use encode::{Outgoing, UploadError};

/// The room for one read, in bytes.
const READ: usize = 64 << 10;

thread_local! {
    /// The buffer that all connections of a thread read into.
    static SCRATCH: RefCell<BytesMut> = RefCell::default();
}

/// A socket, or a tunnel of the mesh.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The client's side of a connection.
pub(super) struct Http1Client {
    stream: Box<dyn Stream>,
    unread: BytesMut,
    /// The position in the body of the last answer.
    framing: Framing,
    /// True if another request may follow that body.
    keeps_alive: bool,
    upload: UploadState,
}

/// The state of a request after the head of its answer has come.
enum UploadState {
    Sent,
    /// A task sends the rest, because a client need not read the answer before it has finished.
    Sending {
        task: JoinHandle<Result<(), UploadError>>,
        /// Dropping it tells the task that the answer is over.
        _answering: oneshot::Sender<()>,
    },
    /// A write has failed. It has taken the socket's error, so reading cannot tell a reset from the end any more.
    Broken,
}

impl Http1Client {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, unread: BytesMut::new(), framing: Framing::END, keeps_alive: true, upload: UploadState::Sent }
    }

    /// Sends a request, takes its body, and returns the head of the answer. [`Self::poll_frame`] returns the rest.
    ///
    /// # Errors
    /// The connection or the request's body has failed, or the answer is malformed.
    pub(super) async fn send<B>(&mut self, request: &mut Request<B>) -> Result<Response<()>, BoxError>
    where
        B: Body<Data = Bytes> + Default + Unpin + Send + 'static,
    {
        // A request that is cancelled or fails leaves the connection unusable.
        self.keeps_alive = false;
        let has_body = !request.body().is_end_stream();
        let mut outgoing = Some(Outgoing::new(request));
        let head = poll_fn(|context| self.poll_head(&mut outgoing, request.method(), context)).await?;
        match outgoing {
            Some(_) if head.response.status().is_informational() => return Err(MalformedAnswer.into()),
            Some(rest) => self.send_in_background(rest),
            None => {}
        }
        let is_read = !has_body || expects_body(request.method()) && head.response.status().is_success();
        self.keeps_alive = head.keeps_alive && is_read && matches!(self.upload, UploadState::Sent);
        self.framing = head.framing;
        Ok(head.response)
    }

    /// Sends and reads at once. A replica may answer early, as it does to refuse an upload.
    fn poll_head(
        &mut self,
        outgoing: &mut Option<Outgoing<impl Body<Data = Bytes> + Default + Unpin>>,
        method: &Method,
        context: &mut Context<'_>,
    ) -> Poll<Result<AnswerHead, BoxError>> {
        if let Some(Poll::Ready(result)) = outgoing.as_mut().map(|rest| rest.poll_send(&mut self.stream, context)) {
            *outgoing = None;
            self.end_upload(result)?;
        }
        loop {
            if let Some(head) = AnswerHead::take(&mut self.unread, method)? {
                return Poll::Ready(Ok(head));
            } else if ready!(self.poll_read(context))? == 0 {
                return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()));
            }
        }
    }

    fn send_in_background(&mut self, mut rest: Outgoing<impl Body<Data = Bytes> + Default + Unpin + Send + 'static>) {
        let (reader, mut writer) = tokio::io::split(std::mem::replace(&mut self.stream, Box::new(tokio::io::empty())));
        self.stream = Box::new(tokio::io::join(reader, tokio::io::sink()));
        let (_answering, answered) = oneshot::channel();
        let task = tokio::spawn(async move {
            poll_fn(|context| rest.poll_send(&mut writer, context)).await?;
            // Some servers break their answer off when the other half of the connection ends.
            let _ = answered.await;
            Ok(writer.shutdown().await?)
        });
        self.upload = UploadState::Sending { task, _answering };
    }

    fn end_upload(&mut self, result: Result<(), UploadError>) -> Result<(), UploadError> {
        self.upload = if result.is_ok() { UploadState::Sent } else { UploadState::Broken };
        if matches!(result, Err(UploadError::Body)) { result } else { Ok(()) }
    }

    /// Appends to the unread bytes, and returns their number; 0 at the end of the stream.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
            scratch.reserve(READ);
            let length = ready!(pin!(self.stream.read_buf(scratch)).poll(context))?;
            // Few bytes are copied, because they would keep the whole buffer alive until the client has read them.
            if self.unread.is_empty() && length > READ / 2 {
                self.unread = std::mem::take(scratch);
            } else {
                self.unread.extend_from_slice(scratch);
                scratch.clear();
            }
            Poll::Ready(Ok(length))
        })
    }

    /// Returns the next frame of the answer's body.
    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Polled {
        if let UploadState::Sending { task, .. } = &mut self.upload
            && let Poll::Ready(result) = Pin::new(task).poll(context)
        {
            self.end_upload(result.unwrap_or(Err(UploadError::Body)))?;
        }
        loop {
            let frame = self.framing.take(&mut self.unread)?;
            if frame.is_some() || self.is_end_stream() {
                return Poll::Ready(frame.map(Ok));
            } else if ready!(self.poll_read(context))? > 0 {
                continue;
            } else if self.framing != Framing::UntilClose || matches!(self.upload, UploadState::Broken) {
                return Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())));
            }
            self.framing = Framing::END;
        }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.framing == Framing::END
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        if let Framing::Length(left) = self.framing { SizeHint::with_exact(left) } else { SizeHint::default() }
    }

    /// Drops what has arrived of the answer's body. Returns true if the connection can take another request then.
    pub(super) fn finish(&mut self) -> bool {
        while let Ok(Some(_)) = self.framing.take(&mut self.unread) {}
        // An idle connection keeps no buffer.
        self.keeps_alive && self.is_end_stream() && std::mem::take(&mut self.unread).is_empty()
    }

    /// True if the replica has neither closed an idle connection nor sent anything on it. This takes no system call, because the
    /// runtime knows which sockets can be read.
    pub(super) fn is_silent(&mut self) -> bool {
        poll_once(poll_fn(|context| self.poll_read(context))).is_pending()
    }

    /// Returns the stream for another protocol, after an answer that switches to it.
    pub(super) fn upgraded(&mut self) -> impl Stream + '_ {
        let (reader, writer) = tokio::io::split(&mut self.stream);
        tokio::io::join(Cursor::new(std::mem::take(&mut self.unread)).chain(reader), writer)
    }
}

impl Drop for Http1Client {
    fn drop(&mut self) {
        // After a complete answer, the replica may still want the rest of the request.
        if let UploadState::Sending { task, .. } = &self.upload
            && !self.is_end_stream()
        {
            task.abort();
        }
        // Without the closing message of TLS, the proxy at the other end of a tunnel would reset its connection to the replica.
        let _ = poll_once(self.stream.shutdown());
    }
}

/// True for the methods that normally have a body. With other methods, some programs leave a body unread. They then take it for the start
/// of the next request, which is another client's.
fn expects_body(method: &Method) -> bool {
    matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

/// Takes one step of `future` without waiting. A task that has used up its turn would otherwise get `Pending` from any socket.
fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(coop::unconstrained(future)).poll(&mut Context::from_waker(Waker::noop()))
}
