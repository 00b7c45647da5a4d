//! A connection whose last bytes are read even if writing to it fails.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that defers a write error until EOF. A replica may reject an upload, and close without reading it.
pub(crate) struct ReadToEnd<S> {
    stream: S,
    /// The deferred write error. Later writes are discarded.
    failure: Option<io::ErrorKind>,
}

impl<S: Unpin> ReadToEnd<S> {
    pub(crate) const fn new(stream: S) -> Self {
        Self { stream, failure: None }
    }

    /// True if a write has failed, so that outgoing bytes were discarded.
    pub(crate) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Runs one write operation; returns `dropped` if it or an earlier one failed.
    fn write<T>(&mut self, dropped: T, step: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if self.failure.is_none() {
            match ready!(step(Pin::new(&mut self.stream))) {
                Ok(done) => return Poll::Ready(Ok(done)),
                Err(error) => self.failure = Some(error.kind()),
            }
        }
        Poll::Ready(Ok(dropped))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadToEnd<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let is_at_end = capacity > 0 && buffer.remaining() == capacity;
        match self.failure {
            Some(kind) if is_at_end => Poll::Ready(Err(kind.into())),
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadToEnd<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write(bytes.len(), |stream| stream.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write((), |stream| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write((), |stream| stream.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn the_last_bytes_come_before_the_error_of_a_write() {
        let (near, mut far) = tokio::io::duplex(100);
        far.write_all(b"refused").await.unwrap();
        drop(far);
        let mut near = ReadToEnd::new(near);
        let mut read = Vec::new();
        near.write_all(b"an upload").await.unwrap();
        assert_eq!(near.read_to_end(&mut read).await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
        assert_eq!(read, b"refused");
    }
}
