//! The pool against a scripted replica on a TCP socket.

use std::future::{pending, poll_fn};

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::*;
use crate::http::connection::MAX_HEAD_BYTES;
use crate::http::upstream::build_request;

const GET: &str = "GET / HTTP/1.1\r\n\r\n";
const CHUNKED_POST: &str = "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
const ENDLESS_POST: &str = "POST / HTTP/1.1\r\nContent-Length: 999999999999\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Runs a test, which fails instead of hanging.
fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), test).await.expect("the test hangs") });
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Parses the start of a request as the proxy does. The rest of its body can be written to the returned stream.
async fn parse(text: &str) -> (Box<Request<RequestBody>>, DuplexStream) {
    let (near, mut client) = duplex(MAX_HEAD_BYTES);
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        sender.send(request).unwrap();
        pending::<Result<Response<String>, BoxError>>()
    });
    tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(near), service));
    client.write_all(text.as_bytes()).await.unwrap();
    let (head, body) = receiver.recv().await.unwrap().into_parts();
    let body = RequestBody::new(IncomingBody::new(body, Version::HTTP_11), u64::MAX, false);
    let target = head.uri.clone();
    (build_request(head, target, body, false).ok().unwrap(), client)
}

/// Checks that `request` arrives unchanged, and writes `response`.
async fn respond(socket: &mut TcpStream, request: &str, response: &str) {
    let mut seen = vec![0; request.len()];
    socket.read_exact(&mut seen).await.unwrap();
    assert!(seen.eq_ignore_ascii_case(request.as_bytes()), "{}", seen.escape_ascii());
    // The proxy may hang up on a malformed response.
    let _ = socket.write_all(response.as_bytes()).await;
}

async fn read_body(lease: &mut Lease) -> Result<Vec<u8>, BoxError> {
    let mut body = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut *lease).poll_frame(context)).await {
        body.extend(frame?.into_data().unwrap_or_default());
    }
    Ok(body)
}

/// Returns what the replica receives until the proxy closes the connection.
async fn read_rest(socket: &mut TcpStream) -> String {
    let mut rest = String::new();
    socket.read_to_string(&mut rest).await.unwrap();
    rest
}

struct Backend {
    listener: TcpListener,
    replica: Arc<Replica>,
}

/// An exchange up to the head of the response.
struct Started {
    head: Result<Response<()>, SendError>,
    lease: Lease,
    /// The replica's end of the connection.
    socket: TcpStream,
    client: DuplexStream,
}

impl Backend {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let replica = Arc::new(Replica::new(listener.local_addr().unwrap(), None, false));
        Self { listener, replica }
    }

    fn lease(&self) -> Lease {
        Lease::new(Load::of(&self.replica), Instant::now(), false)
    }

    async fn accept(&self, request: &str, response: &str) -> TcpStream {
        let (mut socket, _) = self.listener.accept().await.unwrap();
        respond(&mut socket, request, response).await;
        socket
    }

    /// Starts an exchange, which must open a new connection.
    async fn start(&self, request: &str, response: &str) -> Started {
        let (mut parsed, client) = parse(request).await;
        let mut lease = self.lease();
        let (head, socket) = tokio::join!(lease.send(&mut parsed, None), self.accept(request, response));
        Started { head, lease, socket, client }
    }

    /// Puts a connection into the pool, and returns the replica's end.
    async fn idle_connection(&self) -> TcpStream {
        let Started { lease, socket, .. } = self.start(GET, OK).await;
        drop(lease);
        until(|| self.replica.pool.http1.lock()[0].0.sender.is_ready()).await;
        socket
    }

    /// Sends another request, which must succeed. Returns true if it used `socket`.
    async fn reuses(&self, socket: &mut TcpStream) -> bool {
        let is_settled = |(open, _): &(Http1, Instant)| open.sender.is_ready() || open.sender.is_closed();
        until(|| self.replica.pool.http1.lock().iter().all(is_settled)).await;
        let (mut request, _client) = parse(GET).await;
        let mut lease = self.lease();
        let response = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nnext";
        let replica = async {
            // A connection that is not reused must be closed.
            let is_reused = matches!(socket.peek(&mut [0]).await, Ok(1));
            if is_reused {
                respond(socket, GET, response).await;
            } else {
                self.accept(GET, response).await;
            }
            is_reused
        };
        let (head, is_reused) = tokio::join!(lease.send(&mut request, None), replica);
        head.unwrap();
        assert_eq!(read_body(&mut lease).await.unwrap(), b"next");
        is_reused
    }
}

fn assert_reuse(request: &str, response: &str, expected: bool) {
    run(async {
        let backend = Backend::new().await;
        let mut started = backend.start(request, response).await;
        started.head.unwrap();
        read_body(&mut started.lease).await.unwrap();
        drop(started.lease);
        assert_eq!(backend.reuses(&mut started.socket).await, expected, "{request}\n{response}");
    });
}

#[test]
fn a_connection_is_reused_after_a_complete_exchange() {
    assert_reuse(GET, OK, true);
    assert_reuse(GET, "HTTP/1.1 404 -\r\nContent-Length: 2, 2\r\n\r\nab", true);
    assert_reuse(GET, "HTTP/1.1 103 -\r\n\r\nHTTP/1.1 204 -\r\n\r\n", true);
    assert_reuse(GET, "HTTP/1.1 304 -\r\nContent-Length: 0\r\n\r\n", true);
    assert_reuse(GET, &format!("{CHUNKED}1\r\na\r\n0\r\nA: b\r\n\r\n"), true);
    assert_reuse(&format!("{CHUNKED_POST}1\r\na\r\n0\r\n\r\n"), OK, true);
}

#[test]
fn a_connection_is_closed_after_a_doubtful_or_final_response() {
    for response in [
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabc",
        "HTTP/1.1 204 -\r\nConnection: a, Close\r\n\r\n",
        "HTTP/1.1 204 -\r\nConnection: close\r\nConnection: keep-alive\r\n\r\n",
        "HTTP/1.0 204 -\r\nConnection: keep-alive\r\n\r\n",
        "HTTP/1.1 204 -\r\nContent-Length: 9\r\n\r\n",
        "HTTP/1.1 304 -\r\nContent-Length: 9\r\n\r\n",
        "HTTP/1.1 304 -\r\nTransfer-Encoding: chunked\r\n\r\n",
        "HTTP/1.1 101 -\r\n\r\n",
    ] {
        assert_reuse(GET, response, false);
    }
}

#[test]
fn a_connection_is_closed_after_head() {
    assert_reuse("HEAD / HTTP/1.1\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", false);
}

#[test]
fn a_connection_is_closed_after_a_body_that_the_replica_may_have_left_unread() {
    for method in ["POST", "PUT", "PATCH", "GET", "DELETE"] {
        let close = if matches!(method, "GET" | "DELETE") { "Connection: close\r\n" } else { "" };
        let request = format!("{method} /a?b HTTP/1.1\r\nContent-Length: 5\r\n{close}\r\nGET /");
        assert_reuse(&request, OK, !matches!(method, "GET" | "DELETE"));
        assert_reuse(&request, "HTTP/1.1 404 -\r\nContent-Length: 0\r\n\r\n", false);
    }
}

#[test]
fn a_discarded_response_closes_the_connection_unless_it_has_arrived() {
    for (response, expected) in [
        (OK, true),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na", false),
        ("HTTP/1.1 200 OK\r\n\r\n", false),
        (&format!("{CHUNKED}1\r\na\r\n"), false),
    ] {
        run(async {
            let backend = Backend::new().await;
            let mut started = backend.start(GET, response).await;
            drop(started.lease);
            assert_eq!(backend.reuses(&mut started.socket).await, expected, "{response}");
        });
    }
}

#[test]
fn an_idle_connection_is_dropped_if_the_replica_closes_it_or_writes_to_it() {
    for closes in [true, false] {
        run(async {
            let backend = Backend::new().await;
            let mut socket = backend.idle_connection().await;
            if closes {
                socket.shutdown().await.unwrap();
            } else {
                socket.write_all(OK.as_bytes()).await.unwrap();
            }
            assert_eq!(read_rest(&mut socket).await, "");
            assert!(!backend.reuses(&mut socket).await);
        });
    }
}

#[test]
fn an_idle_connection_serves_no_other_owner_and_no_retry_and_expires() {
    run(async {
        let backend = Backend::new().await;
        let mut socket = backend.idle_connection().await;
        assert!(backend.replica.pool.take_http1(Some(&"web".parse().unwrap()), ClientId::next()).is_none());

        let (mut request, _client) = parse(GET).await;
        let mut retry = Lease::new(Load::of(&backend.replica), Instant::now(), true);
        tokio::join!(retry.send(&mut request, None), backend.accept(GET, OK)).0.unwrap();

        backend.replica.pool.sweep(Instant::now() + IDLE_TIMEOUT);
        assert_eq!(read_rest(&mut socket).await, "");
    });
}

#[test]
fn an_idle_connection_is_not_reused_when_the_replica_is_about_to_close_it() {
    run(async {
        let backend = Backend::new().await;
        let pool = &backend.replica.pool;
        let started = backend.start(GET, "HTTP/1.1 204 -\r\nKeep-Alive: timeout=20, max=9\r\n\r\n").await;
        drop(started.lease);
        until(|| pool.http1.lock()[0].0.sender.is_ready()).await;
        pool.http1.lock()[0].1 -= Duration::from_secs(19);
        assert!(pool.take_http1(None, ClientId::next()).is_none());
        pool.http1.lock()[0].1 = Instant::now();
        assert!(pool.take_http1(None, ClientId::next()).is_some());
    });
}

#[test]
fn an_upload_continues_after_an_early_response_and_then_closes_the_connection() {
    run(async {
        let backend = Backend::new().await;
        let mut started = backend.start("POST / HTTP/1.1\r\nContent-Length: 4\r\n\r\n", OK).await;
        assert_eq!(read_body(&mut started.lease).await.unwrap(), b"ab");
        drop(started.lease);
        started.client.write_all(b"rest").await.unwrap();
        assert_eq!(read_rest(&mut started.socket).await, "rest");
    });
}

#[test]
fn a_failed_upload_never_looks_complete_and_fails_the_response() {
    for request in [CHUNKED_POST, ENDLESS_POST] {
        run(async {
            let mut started = Backend::new().await.start(request, CHUNKED).await;
            drop(started.client);
            assert!(read_body(&mut started.lease).await.is_err());
            assert_eq!(read_rest(&mut started.socket).await, "");
        });
    }
}

#[test]
fn a_cancelled_request_shuts_the_stream_down() {
    run(async {
        // A TLS tunnel needs the shutdown. While the other half is held, dropping the writer does not close this stream either.
        let (near, mut far) = duplex(100);
        let (_held, writer) = tokio::io::split(near);
        let (reader, _silent) = duplex(1);
        let mut connection = Http1Connection::new(tokio::io::join(reader, writer)).await.unwrap();
        let (mut request, _client) = parse(GET).await;
        tokio::select! {
            result = connection.send(&mut request) => panic!("{result:?}"),
            _ = far.read_u8() => {}
        }
        drop(connection);
        far.read_to_end(&mut Vec::new()).await.unwrap();
    });
}

#[test]
fn an_abandoned_upload_is_released_although_the_replica_does_not_read() {
    run(async {
        // Unlike a socket, this stream is certainly full after one byte.
        let (near, mut far) = duplex(1);
        let mut connection = Http1Connection::new(near).await.unwrap();
        let (mut request, _client) = parse(ENDLESS_POST).await;
        let progress = Arc::downgrade(&request.body().progress().unwrap());
        tokio::select! {
            result = connection.send(&mut request) => panic!("{result:?}"),
            _ = far.read_u8() => {}
        }
        drop(connection);
        until(|| progress.upgrade().is_none()).await;
    });
}

#[test]
fn an_error_response_is_read_although_the_replica_resets_the_upload() {
    // Without a length, a part of the response may have been lost with the connection.
    for (headers, is_complete) in [("Content-Length: 2\r\n", true), ("", false)] {
        run(async {
            let backend = Backend::new().await;
            let (mut request, mut client) = parse(ENDLESS_POST).await;
            tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(b'x'), &mut client).await });
            let replica = async {
                let mut socket = backend.accept(ENDLESS_POST, "").await;
                // Closing with unread bytes sends a reset.
                socket.peek(&mut [0]).await.unwrap();
                socket.write_all(format!("HTTP/1.1 413 -\r\n{headers}\r\nno").as_bytes()).await.unwrap();
            };
            let mut lease = backend.lease();
            let (head, ()) = tokio::join!(lease.send(&mut request, None), replica);
            assert_eq!(head.unwrap().status(), 413);
            assert_eq!(read_body(&mut lease).await.is_ok(), is_complete);
        });
    }
}

#[test]
fn responses_with_ambiguous_framing_are_rejected() {
    let heads = [
        "Content-Length: 1\r\nContent-Length: 2",
        "Content-Length: 1, 2",
        "Content-Length: +1",
        "Content-Length:",
        "Content-Length: 18446744073709551616",
        "Content-Length: 99",
        "Content-Length : 1",
        "Transfer-Encoding: gzip, chunked",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: identity",
    ];
    let bodies = [
        "\r\n\r\n",
        "1;\nx\r\na\r\n0\r\n\r\n",
        "1\r\nab\r\n0\r\n\r\n",
        "1\r\na\r\n",
        "0\r\n\n",
        "10000000000000000\r\n\r\n",
    ];
    let mut responses = Vec::from(heads.map(|headers| format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n0\r\n\r\n")));
    responses.extend(bodies.map(|body| format!("{CHUNKED}{body}")));
    responses.push("HTTP/1.1 304 -\r\nContent-Length: 1, 2\r\n\r\n".into());
    responses.push("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".into());
    for response in responses {
        run(async {
            let mut started = Backend::new().await.start(GET, &response).await;
            drop(started.socket);
            assert!(started.head.is_err() || read_body(&mut started.lease).await.is_err(), "{response}");
        });
    }
}

#[test]
fn endless_heads_chunk_sizes_and_trailers_are_rejected_while_the_connection_is_open() {
    for (start, repeated) in [
        ("", "\r\n"),
        ("HTTP/1.1 200 OK\r\nA: ", "a"),
        ("HTTP/1.1 200 OK\r\n", "A: a\r\n"),
        (&format!("{CHUNKED}1;"), "a"),
        (&format!("{CHUNKED}0\r\nA: "), "a"),
    ] {
        run(async {
            let mut started = Backend::new().await.start(GET, &format!("{start}{}", repeated.repeat(70_000))).await;
            assert!(started.head.is_err() || read_body(&mut started.lease).await.is_err(), "{start}");
        });
    }
}

#[test]
fn an_upgrade_needs_the_whole_request_and_keeps_the_bytes_after_the_head() {
    run(async {
        let backend = Backend::new().await;
        let response = "HTTP/1.1 101 -\r\n\r\na";
        assert!(backend.start(CHUNKED_POST, response).await.head.is_err());

        let mut started = backend.start(GET, response).await;
        let mut stream = TokioIo::new(hyper::upgrade::on(started.head.unwrap()).await.unwrap());
        assert_eq!(stream.read_u8().await.unwrap(), b'a');
        stream.write_u8(b'b').await.unwrap();
        assert_eq!(started.socket.read_u8().await.unwrap(), b'b');
    });
}

/// Uploads `start` to a server that resets the first stream with `reason`, and then `end`. Returns the body of the second stream, if any.
async fn upload_after_reset(start: &str, reason: h2::Reason) -> Option<Vec<u8>> {
    let backend = Backend::new().await;
    let (mut request, mut client) = parse_http2(&format!("{CHUNKED_POST}{:x}\r\n{start}\r\n", start.len())).await;
    let mut lease = backend.lease();
    let (sender, mut streams) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(backend.listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok(stream)) = connection.accept().await {
            sender.send(stream).unwrap();
        }
    });
    let mut unread = start.len();
    let server = tokio::spawn(async move {
        let (mut first, mut reply) = streams.recv().await?;
        while unread > 0 {
            unread -= first.body_mut().data().await?.unwrap().len();
        }
        reply.send_reset(reason);
        let (mut second, mut reply) = streams.recv().await?;
        client.write_all(b"3\r\nend\r\n0\r\n\r\n").await.unwrap();
        let mut body = Vec::<u8>::new();
        while let Some(data) = second.body_mut().data().await {
            body.extend(data.unwrap());
        }
        reply.send_response(Response::new(()), true).unwrap();
        Some(body)
    });
    match lease.send(&mut request, None).await {
        Ok(_) => server.await.unwrap(),
        Err(SendError::Failed) => None,
        Err(error) => panic!("{error:?}"),
    }
}

#[test]
fn only_a_refused_stream_with_a_short_body_is_sent_again() {
    run(async {
        assert_eq!(upload_after_reset("start ", h2::Reason::REFUSED_STREAM).await.unwrap(), b"start end");
        assert_eq!(upload_after_reset("start ", h2::Reason::INTERNAL_ERROR).await, None);
        assert_eq!(upload_after_reset(&"a".repeat(20_000), h2::Reason::REFUSED_STREAM).await, None);
    });
}

#[test]
fn after_goaway_only_an_unprocessed_request_is_sent_again() {
    for last_stream in [0, 1] {
        run(async {
            let backend = Backend::new().await;
            let (mut request, _client) = parse("POST http://a.test/ HTTP/1.1\r\nContent-Length: 5\r\n\r\norder").await;
            *request.version_mut() = Version::HTTP_2;
            let mut lease = backend.lease();
            tokio::spawn(async move {
                let settings = "\0\0\x06\x04\0\0\0\0\0\0\x03\0\0\0\x09";
                let mut socket = backend.accept("PRI", settings).await;
                let mut seen = Vec::new();
                while !seen.ends_with(b"order") {
                    seen.push(socket.read_u8().await.unwrap());
                }
                let go_away = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
                socket.write_all(&go_away).await.unwrap();
                socket.shutdown().await.unwrap();
                let next = TokioIo::new(backend.listener.accept().await.unwrap().0);
                let echo = service_fn(|request: Request<Incoming>| {
                    std::future::ready(Ok::<_, std::convert::Infallible>(Response::new(request.into_body())))
                });
                let builder = hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
                let _ = builder.serve_connection(next, echo).await;
            });
            let head = lease.send(&mut request, None).await;
            if last_stream == 0 {
                head.unwrap();
                assert_eq!(read_body(&mut lease).await.unwrap(), b"order");
            } else {
                assert!(matches!(head, Err(SendError::Failed)), "{head:?}");
            }
        });
    }
}

async fn parse_http2(text: &str) -> (Box<Request<RequestBody>>, DuplexStream) {
    let (mut request, client) = parse(text).await;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = "http://a.test/".parse().unwrap();
    (request, client)
}

#[test]
fn an_unread_upload_does_not_block_the_uploads_of_other_clients() {
    run(async {
        let backend = Backend::new().await;
        let [mut first_lease, mut second_lease] = [backend.lease(), backend.lease()];
        let (sender, mut streams) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((socket, _)) = backend.listener.accept().await {
                let sender = sender.clone();
                tokio::spawn(async move {
                    let mut connection = h2::server::handshake(socket).await.unwrap();
                    while let Some(Ok(stream)) = connection.accept().await {
                        sender.send(stream).unwrap();
                    }
                });
            }
        });
        let (mut endless, mut client) = parse_http2(ENDLESS_POST).await;
        tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(b'x'), &mut client).await });
        tokio::spawn(async move { first_lease.send(&mut endless, None).await });
        let (mut first, _reply) = streams.recv().await.unwrap();
        // The server never releases these bytes, which are the initial window of the connection.
        let mut window = 65_535;
        while window > 0 {
            window -= first.body_mut().data().await.unwrap().unwrap().len();
        }
        tokio::time::sleep(2 * crate::http::upload_stall::STALL_TIMEOUT).await;

        let (mut small, _client) = parse_http2("POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\norder").await;
        tokio::spawn(async move { second_lease.send(&mut small, None).await });
        let (mut second, _reply) = streams.recv().await.unwrap();
        assert_eq!(second.body_mut().data().await.unwrap().unwrap(), "order");
    });
}
