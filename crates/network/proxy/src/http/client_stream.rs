//! The stream of an HTTP/1 client: escapes request targets, and tells a half-close from a disconnect.
//!
//! TCP sends the same FIN for both. hyper either cancels the request, which fails clients like `nc`, or stops watching the socket, which
//! leaks the requests of clients that have given up. So hyper stops watching, and this stream watches instead: a FIN right after the request
//! is a half-close, and a later one is a disconnect.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::connection::{Connection, Role};
use super::escape::TargetEscaper;

/// The time after the last request byte in which a FIN counts as a half-close.
const HALF_CLOSE_WINDOW: Duration = Duration::from_millis(200);
/// The time for which a half-closed client waits for more of its response. Only a write would reveal that it is gone.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(30);
/// Replaces [`HALF_CLOSED_TIMEOUT`] if the response had started before the FIN. Such a client has probably seen enough.
const LATE_HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the client's sending half.
#[derive(Clone, Copy)]
enum Input {
    Open,
    /// Half-closed, with the timeout between two writes.
    HalfClosed(Duration),
    /// hyper has read the end, and acts on it itself.
    Ended,
}

pub(super) struct ClientStream<S> {
    stream: S,
    connection: Arc<Connection>,
    escaper: TargetEscaper,
    /// Escaped bytes that hyper has yet to read.
    unread: Bytes,
    input: Input,
    last_read: Instant,
    has_written_since_read: bool,
    /// The timer of [`Input::HalfClosed`].
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> ClientStream<S> {
    pub(super) fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self {
            stream,
            connection,
            escaper: TargetEscaper::default(),
            unread: Bytes::new(),
            input: Input::Open,
            last_read: Instant::now(),
            has_written_since_read: false,
            deadline: None,
        }
    }

    /// Records bytes from the client. Returns their replacement, if they need escaping.
    fn record_read(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        self.last_read = Instant::now();
        self.has_written_since_read = false;
        self.escaper.escape(bytes)
    }

    fn record_write(&mut self) {
        self.has_written_since_read = true;
        self.deadline = None;
    }

    /// Fails if the client has disconnected, and otherwise arranges for the task to be woken when it does.
    fn check_connected(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if !self.unread.is_empty() || self.escaper.is_in_body() || self.connection.is_upgraded.load(Relaxed) {
            return Ok(());
        }
        if matches!(self.input, Input::Open) {
            self.read_ahead(context)?;
        }
        if let Input::HalfClosed(timeout) = self.input
            && self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(context).is_ready()
        {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); 4 << 10];
        let mut buffer = ReadBuf::uninit(&mut space);
        if Pin::new(&mut self.stream).poll_read(context, &mut buffer)?.is_pending() {
            return Ok(());
        }
        let bytes = buffer.filled();
        // The other end of a tunnel is a proxy, which never half-closes.
        let is_tunnel = matches!(self.connection.role, Role::Inbound(_));
        if !bytes.is_empty() {
            self.unread = self.record_read(bytes).unwrap_or_else(|| bytes.to_vec()).into();
        } else if is_tunnel || self.last_read.elapsed() > HALF_CLOSE_WINDOW {
            return Err(io::ErrorKind::ConnectionAborted.into());
        } else if self.has_written_since_read {
            self.input = Input::HalfClosed(LATE_HALF_CLOSED_TIMEOUT);
        } else {
            self.input = Input::HalfClosed(HALF_CLOSED_TIMEOUT);
        }
        // hyper may be waiting for what was just read.
        context.waker().wake_by_ref();
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.unread.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            if buffer.filled().len() == start {
                this.input = Input::Ended;
            }
            let Some(escaped) = this.record_read(&buffer.filled()[start..]) else { return Poll::Ready(Ok(())) };
            buffer.set_filled(start);
            this.unread = escaped.into();
        }
        let length = this.unread.len().min(buffer.remaining());
        buffer.put_slice(&this.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.record_write();
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.record_write();
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        // hyper flushes whenever it is polled, even while it waits for the response.
        Poll::Ready(self.check_connected(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
