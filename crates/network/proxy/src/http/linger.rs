//! The lingering close of HTTP/1.1 (RFC 9112, 9.6).
//!
//! Closing a socket with unread bytes resets the connection. A client whose upload is refused would then see that, and not the response.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The maximum time spent discarding the rest of an upload.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream that, on shutdown, can discard incoming data until the client closes its side.
pub(super) struct Lingering<S, F> {
    stream: S,
    /// Returns true if the client may still be sending a body.
    may_upload: F,
    /// The linger deadline, set on shutdown.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S, F> Lingering<S, F> {
    pub(super) const fn new(stream: S, may_upload: F) -> Self {
        Self { stream, may_upload, deadline: None }
    }
}

impl<S: AsyncRead + Unpin, F: Unpin> AsyncRead for Lingering<S, F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, F: Fn() -> bool + Unpin> AsyncWrite for Lingering<S, F> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, may_upload, deadline } = self.get_mut();
        if deadline.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
            *deadline = may_upload().then(|| Box::pin(sleep(LINGER_TIMEOUT)));
        }
        let mut dropped = [MaybeUninit::uninit(); 16 << 10];
        while deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(context).is_pending()) {
            let mut buffer = ReadBuf::uninit(&mut dropped);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn an_endless_upload_is_dropped_for_a_limited_time() {
        let (near, mut far) = tokio::io::duplex(100);
        let start = std::time::Instant::now();
        let closing = async { Lingering::new(near, || true).shutdown().await };
        let uploading = async {
            assert_eq!(far.read(&mut [0]).await.unwrap(), 0);
            let mut writes = 0;
            while far.write_all(&[0; 100]).await.is_ok() {
                writes += 1;
                sleep(LINGER_TIMEOUT / 100).await;
            }
            writes
        };
        let (closed, writes) = tokio::join!(closing, uploading);
        assert!(closed.is_ok() && writes > 1 && start.elapsed() >= LINGER_TIMEOUT);
    }

    #[tokio::test]
    async fn without_an_upload_the_other_half_stays_readable() {
        let (near, mut far) = tokio::io::duplex(100);
        let mut near = Lingering::new(near, || false);
        far.write_u8(7).await.unwrap();
        drop(far);
        near.shutdown().await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 7);
    }
}
