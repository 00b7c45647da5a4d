//! One connection for HTTP/1.1 to a replica, driven by the task of the request that uses it.
//!
//! With a task of its own, each request would wait twice more in the runtime's queue, behind all others of its burst.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};

use hyper::Response;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;

use super::body::Upload;
use super::connection::MAX_HEAD;
use super::pool::SendError;
use super::upstream::Outgoing;
use crate::read_to_end::ReadToEnd;

/// The longest body that fits into the buffers of a socket, in bytes. A longer one must flow on while nobody reads the answer.
const SMALL_BODY: u64 = 16 << 10;

pub(super) struct Http1Client {
    // The sender is dropped first, so that the driver's last step closes the connection in order.
    sender: http1::SendRequest<Upload>,
    driver: Driver,
}

/// The future that reads and writes; `None` once it has ended or has a task of its own.
struct Driver(Option<Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>>);

impl Http1Client {
    pub(super) async fn new(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> hyper::Result<Self> {
        let stream = TokioIo::new(ReadToEnd::new(stream));
        // Most requests are a head alone, for which the kernel's `send` is cheaper than its `writev`.
        let (sender, connection) = http1::Builder::new().max_buf_size(MAX_HEAD).writev(false).handshake(stream).await?;
        Ok(Self { sender, driver: Driver(Some(Box::pin(connection.with_upgrades()))) })
    }

    /// Sends a request, and returns the head of the answer. Its body arrives only while [`Self::drive`] is called.
    pub(super) async fn send(&mut self, request: Outgoing) -> Result<Response<Incoming>, SendError> {
        if request.body().size_hint().exact().is_none_or(|length| length > SMALL_BODY) {
            self.driver.detach();
        }
        let mut answer = pin!(self.sender.try_send_request(*request));
        let answer = poll_fn(|context| {
            self.driver.step(context);
            answer.as_mut().poll(context)
        });
        let answer = answer.await?;
        if answer.status().is_informational() {
            self.driver.detach();
        }
        Ok(answer)
    }

    /// Reads and writes what it can, and wakes the task when there is more.
    pub(super) fn drive(&mut self, context: &mut Context<'_>) {
        self.driver.step(context);
    }

    /// Ends a use. If a body is still on its way, the connection goes on by itself.
    pub(super) fn release(&mut self) {
        if !self.is_ready() {
            self.driver.detach();
        }
    }

    /// True if it can take a request: both bodies of the last one have passed, and the replica has not closed it since. This takes a
    /// step, so an idle connection must be asked now and then.
    pub(super) fn is_ready(&mut self) -> bool {
        self.driver.step_unattended();
        self.sender.is_ready()
    }

    /// True if it had ended at its last step.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

impl Driver {
    fn step(&mut self, context: &mut Context<'_>) {
        // Errors reach the request through the sender and the body.
        self.0 = self.0.take().and_then(|mut future| future.as_mut().poll(context).is_pending().then_some(future));
    }

    /// Takes a step for which no task waits. The runtime must not put it off, because nobody would come back for it.
    fn step_unattended(&mut self) {
        let step = poll_fn(|context| {
            self.step(context);
            std::task::Poll::Ready(())
        });
        let _ = pin!(unconstrained(step)).poll(&mut Context::from_waker(Waker::noop()));
    }

    fn detach(&mut self) {
        if let Some((future, runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            runtime.spawn(future);
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.step_unattended();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hyper::Request;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    const EMPTY: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

    /// Returns a connection, and its other end after that has read the start of a request and has sent `answer`.
    async fn answered(body: Upload, answer: &[u8]) -> (Http1Client, Response<Incoming>, DuplexStream) {
        let (near, mut far) = tokio::io::duplex(1_000);
        let mut client = Http1Client::new(near).await.unwrap();
        let replica = async {
            assert!(far.read(&mut [0; 100]).await.unwrap() > 0);
            far.write_all(answer).await.unwrap();
        };
        let (response, ()) = tokio::join!(client.send(Request::post("/").body(body).unwrap().into()), replica);
        (client, response.unwrap(), far)
    }

    #[tokio::test]
    async fn a_connection_that_the_replica_closes_or_writes_to_while_it_is_idle_takes_no_request() {
        for is_closed in [true, false] {
            let (mut client, _, mut far) = answered(Upload::Empty, EMPTY).await;
            client.release();
            assert!(client.is_ready());
            if is_closed { far.shutdown().await } else { far.write_all(EMPTY).await }.unwrap();
            assert!(!client.is_ready() && client.is_closed());
        }
    }

    #[tokio::test]
    async fn a_connection_whose_answer_was_abandoned_takes_no_request() {
        let (mut client, response, _far) =
            answered(Upload::Empty, b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf").await;
        drop(response);
        client.release();
        assert!(!client.is_ready() && client.is_closed());
    }

    #[tokio::test]
    async fn an_answer_arrives_although_the_replica_has_closed_without_reading() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let near = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        // The runtime must not have seen the answer when the request is written.
        let (mut far, _) = listener.accept().unwrap();
        near.try_write(b"unread").unwrap();
        std::io::Write::write_all(&mut far, b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n").unwrap();
        drop(far);
        let request = Request::post("/").body(Upload::Repeated("rest".into())).unwrap();
        assert_eq!(Http1Client::new(near).await.unwrap().send(request.into()).await.unwrap().status(), 413);
    }

    #[tokio::test]
    async fn a_long_body_flows_on_while_nobody_reads_the_answer() {
        let (_client, _response, mut far) = answered(Upload::Repeated(vec![b'x'; 100_000].into()), EMPTY).await;
        tokio::time::timeout(Duration::from_secs(5), far.read_exact(&mut vec![0; 99_900])).await.unwrap().unwrap();
    }
}
