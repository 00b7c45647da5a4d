//! A timeout for relayed connections that only one side has closed. Without it, a peer that ignores the FIN would keep a service awake.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::balancer::Balancer;

/// The time for which a half-closed connection to a service that scales to zero may be silent.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the timeout for half-closed connections to the balancer's replicas; `None` unless they scale to zero.
pub(crate) fn timeout_for(balancer: &Balancer) -> Option<Duration> {
    (!balancer.on_demand.is_empty()).then_some(TIMEOUT)
}

/// Copies bytes until both directions are closed, or one is closed and the other has been silent for `timeout`. Returns the number of
/// bytes sent to the client.
pub(crate) async fn relay(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    replica: &mut (impl AsyncRead + AsyncWrite + Unpin),
    timeout: Option<Duration>,
) -> u64 {
    let activity = Notify::new();
    let mut client = WatchedStream { stream: client, written: 0, is_half_closed: false, activity: &activity };
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut client, replica) => {}
        () = wait_for_silence(&activity, timeout) => {}
    }
    client.written
}

async fn wait_for_silence(activity: &Notify, timeout: Option<Duration>) {
    let Some(timeout) = timeout else { return std::future::pending().await };
    activity.notified().await;
    while tokio::time::timeout(timeout, activity.notified()).await.is_ok() {}
}

struct WatchedStream<'a, S> {
    stream: S,
    written: u64,
    is_half_closed: bool,
    /// Notified when either direction closes, and at each read or write after that.
    activity: &'a Notify,
}

impl<S> WatchedStream<'_, S> {
    fn record_activity(&self) {
        if self.is_half_closed {
            self.activity.notify_one();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.is_half_closed |= capacity > 0 && buffer.remaining() == capacity;
        self.record_activity();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.written += length as u64;
        self.record_activity();
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
        self.is_half_closed = true;
        self.record_activity();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_only_if_it_is_both_half_closed_and_silent() {
        for client_closes in [true, false] {
            let (client, mut front) = duplex(100);
            let (replica, mut back) = duplex(100);
            let task = tokio::spawn(async move { relay(&mut front, &mut back, Some(TIMEOUT)).await });
            let [mut closed, mut open] = if client_closes { [client, replica] } else { [replica, client] };
            sleep(TIMEOUT * 2).await;
            closed.shutdown().await.unwrap();
            for byte in 0..4 {
                sleep(TIMEOUT / 2).await;
                open.write_u8(byte).await.unwrap();
                assert_eq!(closed.read_u8().await.unwrap(), byte);
            }
            sleep(TIMEOUT * 2).await;
            assert!(task.is_finished());
            assert_eq!(task.await.unwrap(), if client_closes { 4 } else { 0 });
        }
    }
}
