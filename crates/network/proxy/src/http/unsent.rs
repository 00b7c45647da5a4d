//! Protects a connection from eviction until the kernel has all of its response.
//!
//! hyper drops a body as soon as it has taken the last frame. For a slow client, that frame then waits for HTTP/2 flow control, and in the
//! buffers of hyper and TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use icefield_listen::Busy;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::Connection;

/// A part of a response, which keeps its connection busy for as long as hyper holds it.
pub(super) struct UnsentData {
    bytes: Bytes,
    _busy: Option<Busy>,
}

impl UnsentData {
    pub(super) const fn new(bytes: Bytes, busy: Option<Busy>) -> Self {
        Self { bytes, _busy: busy }
    }
}

impl Buf for UnsentData {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

/// A stream that keeps its connection busy from a write until the next complete flush.
pub(super) struct BusyUntilFlushed<S> {
    stream: S,
    connection: Arc<Connection>,
    busy: Option<Busy>,
}

impl<S: Unpin> BusyUntilFlushed<S> {
    pub(super) const fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self { stream, connection, busy: None }
    }

    fn for_writing(&mut self) -> Pin<&mut S> {
        if self.busy.is_none() {
            self.busy = self.connection.slot.busy();
        }
        Pin::new(&mut self.stream)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BusyUntilFlushed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BusyUntilFlushed<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.for_writing().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.for_writing().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() {
            self.busy = None;
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
