//! Fewer writes for HTTP/2.
//!
//! The library flushes after each frame of data, which costs a system call and a record of TLS for each answer. Here the frames of one turn
//! of the connection's task are sent together.

use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::lock;

/// The most bytes that are held back.
const CAPACITY: usize = 32 << 10;

/// A stream that ignores flushes. It sends when its buffer is full, and when [`Corked::drive`] has nothing else to do.
pub(super) struct Corked<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    unsent: BytesMut,
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.advance(sent),
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    /// Returns two handles of a stream: one to write to, and one to drive the writer with.
    pub(super) fn pair(stream: S) -> [Self; 2] {
        let shared = Arc::new(Mutex::new(Buffered { stream, unsent: BytesMut::new() }));
        [Self(Arc::clone(&shared)), Self(shared)]
    }

    /// Runs `writer` until it ends or the stream fails, and sends what it has written whenever it waits.
    pub(super) async fn drive(self, writer: impl Future<Output = ()>) {
        let mut writer = pin!(writer);
        std::future::poll_fn(|context| {
            let polled = writer.as_mut().poll(context);
            let mut own = lock(&self.0);
            let was_full = own.unsent.len() >= CAPACITY;
            match own.poll_send(context) {
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                // An idle connection keeps no buffer.
                Poll::Ready(Ok(())) => own.unsent = BytesMut::new(),
                Poll::Pending => return polled,
            }
            if was_full {
                // The writer may wait for room, and the stream has no reason left to wake it.
                context.waker().wake_by_ref();
            }
            polled
        })
        .await;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut own = lock(&self.0);
        if own.unsent.len() >= CAPACITY && own.poll_send(context)?.is_pending() && own.unsent.len() >= CAPACITY {
            return Poll::Pending;
        }
        let taken = bytes.len().min(CAPACITY - own.unsent.len());
        if own.unsent.capacity() == 0 {
            own.unsent.reserve(CAPACITY / 2);
        }
        own.unsent.extend_from_slice(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut own = lock(&self.0);
        ready!(own.poll_send(context))?;
        Pin::new(&mut own.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn all_bytes_arrive_in_order_through_a_narrow_stream_and_before_the_writer_waits() {
        let (near, mut far) = tokio::io::duplex(1_000);
        let ([mut stream, driver], text) =
            (Corked::pair(near), Vec::from_iter((0..200_000).map(|at| (at % 251) as u8)));
        let writer = async {
            for piece in text.chunks(7_001) {
                stream.write_all(piece).await.unwrap();
                stream.flush().await.unwrap();
            }
            // The answer comes only after the last byte.
            stream.read_u8().await.unwrap();
        };
        let reader = async {
            let mut received = vec![0; text.len()];
            far.read_exact(&mut received).await.unwrap();
            far.write_u8(0).await.unwrap();
            received
        };
        assert!(tokio::join!(driver.drive(writer), reader).1 == text);
    }
}
