use std::time::Duration;

use hyper::body::Frame;
use hyper::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use hyper::{HeaderMap, StatusCode};
use hyper_util::rt::TokioIo;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use super::*;

const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

/// A body whose pieces come from a test. A piece `None` is an error.
#[derive(Default)]
struct Pieces {
    receiver: Option<mpsc::UnboundedReceiver<Option<Bytes>>>,
    length: Option<u64>,
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(receiver) = &mut self.receiver else { return Poll::Ready(None) };
        receiver.poll_recv(context).map(|piece| piece.map(|piece| piece.map(Frame::data).ok_or("broken off".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.receiver.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or(SizeHint::default(), SizeHint::with_exact)
    }
}

/// A complete answer.
#[derive(Debug, PartialEq)]
struct Received {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
    trailers: HeaderMap,
}

/// Returns an upload of `length` bytes or in chunks, and the sender of its pieces.
fn post(length: Option<u64>) -> (Request<Pieces>, mpsc::UnboundedSender<Option<Bytes>>) {
    let ((sender, receiver), request) = (mpsc::unbounded_channel(), Request::post("/a?b"));
    let request = match length {
        Some(length) => request.header(CONTENT_LENGTH, length),
        None => request.header(TRANSFER_ENCODING, "chunked"),
    };
    (request.body(Pieces { receiver: Some(receiver), length }).unwrap(), sender)
}

fn without_body(method: &str) -> Request<Pieces> {
    Request::builder().method(method).body(Pieces::default()).unwrap()
}

/// Returns a client, and the replica's end of its connection, which passes `width` bytes at a time.
fn connected(width: usize) -> (Http1Client, DuplexStream) {
    let (near, far) = duplex(width);
    (Http1Client::new(Box::new(near)), far)
}

/// Runs a test, which fails instead of hanging.
fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), test).await.expect("the test hangs") })
}

/// Reads the head of a request, writes `answer`, and returns the connection.
async fn answer(mut far: DuplexStream, answer: impl AsRef<[u8]>) -> DuplexStream {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(far.read_u8().await.unwrap());
    }
    let _ = far.write_all(answer.as_ref()).await;
    far
}

async fn collect<E>(
    head: Response<()>,
    mut poll_frame: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, E>>>,
) -> Option<Received> {
    let (mut body, mut trailers) = (Vec::new(), HeaderMap::new());
    while let Some(frame) = poll_fn(&mut poll_frame).await {
        match frame.ok()?.into_data() {
            Ok(data) => body.extend(data),
            Err(frame) => trailers = frame.into_trailers().unwrap(),
        }
    }
    Some(Received { status: head.status(), headers: head.headers().clone(), body, trailers })
}

async fn ask(client: &mut Http1Client, mut request: Request<Pieces>) -> Option<Received> {
    collect(client.send(&mut request).await.ok()?, |context| client.poll_frame(context)).await
}

/// Returns what this client makes of `bytes` and the end of the connection.
async fn read(bytes: &[u8], width: usize) -> Option<Received> {
    let (mut client, far) = connected(width);
    let replica = answer(far, bytes.to_vec());
    tokio::spawn(async { drop(replica.await) });
    ask(&mut client, without_body("GET")).await
}

/// Returns what hyper's client makes of them.
async fn read_with_hyper(bytes: &[u8]) -> Option<Received> {
    let (near, far) = duplex(READ);
    let replica = answer(far, bytes.to_vec());
    tokio::spawn(async { drop(replica.await) });
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near)).await.unwrap();
    tokio::spawn(connection);
    let (head, mut body) = sender.send_request(without_body("GET")).await.ok()?.into_parts();
    collect(Response::from_parts(head, ()), |context| Pin::new(&mut body).poll_frame(context)).await
}

fn valid_answers() -> impl Strategy<Value = Vec<u8>> {
    let interim = select(&["", "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"]);
    let fields = "((a|B|Set-Cookie): ?[a-z, ]{0,6}\r\n){0,3}";
    let pieces = prop::collection::vec(("[a0\r\n]{1,20}", select(&["", ";a=b", " "])), 0..4);
    (interim, fields, pieces, "([a-z]: [a-z]\r\n)?", 0..5).prop_map(|(interim, fields, pieces, trailers, kind)| {
        let body: String = pieces.iter().map(|(piece, _)| piece.as_str()).collect();
        let chunks: String =
            pieces.iter().map(|(piece, more)| format!("{:X}{more}\r\n{piece}\r\n", piece.len())).collect();
        let answer = match kind {
            0 => format!("HTTP/1.1 200 OK\r\n{fields}Content-Length: {}\r\n\r\n{body}", body.len()),
            1 => format!("HTTP/1.0 404\r\n{fields}\r\n{body}"),
            2 => format!("HTTP/1.1 304 -\r\nContent-Length: 9\r\n{fields}\r\n"),
            _ => format!("HTTP/1.1 200 OK\r\n{fields}Transfer-Encoding: Chunked\r\n\r\n{chunks}0\r\n{trailers}\r\n"),
        };
        format!("{interim}{answer}").into_bytes()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn a_valid_answer_is_read_as_hyper_reads_it_however_it_is_cut(bytes in valid_answers(), width in 1..200_usize) {
        let expected = run(read_with_hyper(&bytes));
        prop_assert!(expected.is_some());
        prop_assert_eq!(run(read(&bytes, width)), expected);
    }

    #[test]
    fn a_damaged_answer_is_refused_or_read_as_hyper_reads_it(
        mut bytes in valid_answers(),
        changes in prop::collection::vec((any::<Index>(), 0..3_usize, "[\r\n\t 019af;:,+\\x00-]{0,2}"), 1..3),
        width in 1..200_usize,
    ) {
        for (at, removed, added) in changes {
            let at = at.index(bytes.len());
            bytes.splice(at..(at + removed).min(bytes.len()), added.bytes());
        }
        let received = run(read(&bytes, width));
        prop_assert_eq!(&received, &run(read(&bytes, READ)));
        if received.is_some() {
            prop_assert_eq!(received, run(read_with_hyper(&bytes)), "{}", bytes.escape_ascii());
        }
    }
}

#[test]
fn answers_without_a_certain_end_are_refused() {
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
    let heads = heads.map(|fields| format!("HTTP/1.1 200 OK\r\n{fields}\r\n\r\n0\r\n\r\n"));
    let bodies = [
        "\r\n\r\n",
        "1;\nx\r\na\r\n0\r\n\r\n",
        "1\r\nab\r\n0\r\n\r\n",
        "1\r\na\r\n",
        "0\r\n\n",
        "10000000000000000\r\n\r\n",
    ];
    let unchanged = "HTTP/1.1 304 -\r\nContent-Length: 1, 2\r\n\r\n".into();
    let old = format!("{}0\r\n\r\n", CHUNKED.replace("1.1", "1.0"));
    for text in heads.into_iter().chain(bodies.map(|body| format!("{CHUNKED}{body}"))).chain([old, unchanged]) {
        assert_eq!(run(read(text.as_bytes(), READ)), None, "{text}");
    }
}

#[test]
fn endless_heads_sizes_and_trailers_are_refused_while_the_connection_is_open() {
    for (start, repeated) in [
        (String::new(), "\r\n"),
        ("HTTP/1.1 200 OK\r\nA: ".into(), "a"),
        ("HTTP/1.1 200 OK\r\n".into(), "A: a\r\n"),
        (format!("{CHUNKED}1;"), "a"),
        (format!("{CHUNKED}0\r\nA: "), "a"),
    ] {
        let (mut client, far) = connected(1 << 20);
        let replica = answer(far, format!("{start}{}", repeated.repeat(70_000)));
        assert_eq!(run(async { tokio::join!(ask(&mut client, without_body("GET")), replica).0 }), None, "{start}");
    }
}

#[test]
fn only_a_connection_without_doubt_takes_another_request() {
    for (method, text, is_reusable) in [
        ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\n\r\nab", true),
        ("GET", "HTTP/1.1 204 -\r\n\r\n", true),
        ("GET", &format!("{CHUNKED}1\r\na\r\n0\r\nA: b\r\n\r\n"), true),
        ("GET", &format!("{CHUNKED}1\r\na\r\n"), false),
        ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na", false),
        ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabc", false),
        ("GET", "HTTP/1.1 204 -\r\nConnection: a, Close\r\n\r\n", false),
        ("GET", "HTTP/1.0 204 -\r\n\r\n", false),
        ("GET", "HTTP/1.1 200 OK\r\n\r\n", false),
        ("GET", "HTTP/1.1 101 -\r\n\r\n", false),
        ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", false),
        ("HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", false),
    ] {
        let ((mut client, far), mut request) = (connected(READ), without_body(method));
        let (head, _far) = run(async { tokio::join!(client.send(&mut request), answer(far, text)) });
        assert_eq!((head.is_ok(), client.finish()), (true, is_reusable), "{text}");
    }
}

#[test]
fn a_connection_ends_after_a_body_that_the_replica_may_have_left_unread() {
    for (method, status, is_reusable) in
        [("PUT", 200, true), ("GET", 200, false), ("DELETE", 200, false), ("POST", 404, false)]
    {
        let ((mut client, far), (mut request, sender)) = (connected(READ), post(Some(5)));
        *request.method_mut() = method.parse().unwrap();
        sender.send(Some("GET /".into())).unwrap();
        let replica = answer(far, format!("HTTP/1.1 {status} -\r\nContent-Length: 0\r\n\r\n"));
        let (head, _far) = run(async { tokio::join!(client.send(&mut request), replica) });
        assert_eq!((head.is_ok(), client.finish()), (true, is_reusable), "{method} {status}");
    }
}

#[test]
fn a_busy_task_notices_that_an_idle_connection_was_closed_or_written_to() {
    run(async {
        let [(mut quiet, _open), (mut closed, gone), (mut spoilt, mut far)] = [(); 3].map(|()| connected(9));
        drop(gone);
        far.write_all(b"late").await.unwrap();
        while coop::has_budget_remaining() {
            coop::consume_budget().await;
        }
        assert_eq!([quiet.is_silent(), closed.is_silent(), spoilt.is_silent()], [true, false, false]);
    });
}

#[test]
fn hyper_reads_each_upload_on_one_connection_and_echoes_it() {
    run(async {
        let (mut client, far) = connected(1_000);
        let echo = hyper::service::service_fn(async |request: Request<hyper::body::Incoming>| {
            let (head, mut body) = request.into_parts();
            assert_eq!((head.method.as_str(), head.uri.to_string().as_str()), ("POST", "/a?b"));
            let whole = collect(Response::new(()), |context| Pin::new(&mut body).poll_frame(context)).await;
            Response::builder().body(String::from_utf8(whole.unwrap().body).unwrap())
        });
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(far), echo));
        let pieces = ["a".repeat(3 * READ), String::new(), "0\r\n\r\n".into()];
        for length in [None, Some(pieces.concat().len() as u64), None] {
            let (request, sender) = post(length);
            pieces.iter().for_each(|piece| sender.send(Some(piece.clone().into())).unwrap());
            drop(sender);
            assert!(ask(&mut client, request).await.unwrap().body == pieces.concat().as_bytes());
            assert!(client.finish() && client.is_silent());
        }
    });
}

#[test]
fn a_body_that_fails_or_has_another_length_never_looks_complete() {
    for (length, pieces) in [(Some(4), &[Some("abc")][..]), (Some(2), &[Some("abc")]), (None, &[Some("abc"), None])] {
        let ((mut client, mut far), (mut request, sender), mut seen) = (connected(READ), post(length), String::new());
        pieces.iter().for_each(|piece| sender.send(piece.map(Bytes::from)).unwrap());
        drop(sender);
        assert!(run(client.send(&mut request)).is_err() && !client.finish());
        drop(client);
        run(far.read_to_string(&mut seen)).unwrap();
        assert_eq!(seen, "");
    }
}

#[test]
fn an_upload_goes_on_after_an_early_answer_and_the_connection_is_shut_down_after_both() {
    run(async {
        // While its other half is held, only a shutdown ends the stream.
        let ((near, mut far), (uploading, mut uploaded)) = (duplex(READ), duplex(100));
        let (_held, writer) = tokio::io::split(uploading);
        let (mut client, (request, sender)) =
            (Http1Client::new(Box::new(tokio::io::join(near, writer))), post(Some(5_000)));
        far.write_all(b"HTTP/1.1 202 -\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        assert_eq!(ask(&mut client, request).await.unwrap().status, 202);
        assert!(!client.finish());
        drop(client);
        sender.send(Some(vec![b'x'; 5_000].into())).unwrap();
        let mut seen = String::new();
        uploaded.read_to_string(&mut seen).await.unwrap();
        assert!(seen.ends_with(&format!("\r\n\r\n{}", "x".repeat(5_000))));
    });
}

#[test]
fn a_dropped_connection_is_shut_down() {
    let (near, mut far) = duplex(9);
    let (_held, writer) = tokio::io::split(near);
    drop(Http1Client::new(Box::new(tokio::io::join(tokio::io::empty(), writer))));
    assert_eq!(run(far.read(&mut [0])).unwrap(), 0);
}

#[test]
fn an_upload_and_its_unfinished_answer_end_together() {
    for upload_fails in [true, false] {
        run(async {
            let ((mut client, far), (mut request, sender)) = (connected(READ), post(None));
            let (head, _far) = tokio::join!(client.send(&mut request), answer(far, CHUNKED));
            assert!(head.is_ok());
            if upload_fails {
                sender.send(None).unwrap();
                assert!(poll_fn(|context| client.poll_frame(context)).await.unwrap().is_err());
            } else {
                drop(client);
                sender.closed().await;
            }
        });
    }
}

#[test]
fn a_refusal_is_read_although_the_upload_cannot_be_written() {
    // Without a length, a part of the answer may have been lost with the connection.
    for (fields, is_complete) in [("Content-Length: 2\r\n", true), ("", false)] {
        run(async {
            let ((mut client, mut far), (mut request, _sender)) = (connected(READ), post(None));
            far.write_all(format!("HTTP/1.1 413 -\r\n{fields}\r\nno").as_bytes()).await.unwrap();
            drop(far);
            let head = client.send(&mut request).await.unwrap();
            assert_eq!(head.status(), 413);
            assert_eq!(collect(head, |context| client.poll_frame(context)).await.is_some(), is_complete);
            assert!(!client.finish());
        });
    }
}

#[test]
fn bytes_right_after_a_switch_of_protocols_belong_to_the_new_one() {
    run(async {
        let (mut client, far) = connected(READ);
        let (head, mut far) =
            tokio::join!(ask(&mut client, without_body("GET")), answer(far, "HTTP/1.1 101 -\r\n\r\nab"));
        assert_eq!(head.unwrap().body, b"");
        let (mut stream, mut seen) = (client.upgraded(), [0; 3]);
        far.write_all(b"c").await.unwrap();
        stream.read_exact(&mut seen).await.unwrap();
        stream.write_u8(b'd').await.unwrap();
        assert_eq!((&seen, far.read_u8().await.unwrap()), (b"abc", b'd'));
    });
}
