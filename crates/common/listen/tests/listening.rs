//! Tests how a listener treats authenticated and unauthenticated clients, over real connections.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use icefield_listen::{Host, Http2, HttpService, Limits, NewClient, Security, serve};
use icefield_pki::rustls::pki_types::ServerName;
use icefield_pki::{CertificateAuthority, Credential, ExpectedPeer, Identity, KeyPair, client_config};
use icefield_spec::Timestamp;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// A time that is long enough for a handshake on a busy machine.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(2);
const LONG: Duration = Duration::from_secs(30);
/// Longer than any test waits.
const NEVER: Duration = Duration::from_secs(3_600);

/// Notified when a request for `/slow` has arrived.
static SLOW_REQUEST: Notify = Notify::const_new();

/// A host that accepts a request for `/known` as proof of identity, and answers `/slow` after a delay.
struct TestHost;

impl Host for TestHost {
    type Body = Full<Bytes>;

    fn accept(&self, NewClient { chain, slot, .. }: NewClient) -> Option<impl HttpService<Self::Body> + use<>> {
        if let Some(chain) = chain {
            slot.authenticate(Some(&chain.identity().to_string())).ok()?;
        }
        Some(service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path().to_owned();
            let is_admitted = path != "/known" || slot.authenticate(Some("someone")).is_ok();
            async move {
                if path == "/slow" {
                    SLOW_REQUEST.notify_one();
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
                let mut response = Response::new(Full::from("hello"));
                if !is_admitted {
                    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
                }
                Ok::<_, Infallible>(response)
            }
        }))
    }
}

/// A running listener, which ends when this value is dropped.
struct Listening {
    address: SocketAddr,
    end: oneshot::Sender<()>,
    served: tokio::task::JoinHandle<()>,
}

impl Listening {
    async fn start(security: Security, connections: usize, authentication_timeout: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let http2 = Http2 { streams: 10, window: None, ping_interval: Duration::from_millis(100), ping_timeout: LONG };
        let limits = Limits {
            connections,
            authentication_timeout,
            head_timeout: NEVER,
            head_bytes: 16 << 10,
            headers: 64,
            buffer: 16 << 10,
            write_timeout: LONG,
            http2: Some(http2),
        };
        let (end, ended) = oneshot::channel();
        let served = tokio::spawn(serve(listener, security, limits, Arc::new(TestHost), async {
            drop(ended.await);
        }));
        Self { address, end, served }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }
}

/// Sends an HTTP/1.1 request. Returns the first line of the response, or an empty string if the connection is closed.
async fn ask(stream: &mut TcpStream, path: &str) -> String {
    if stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.is_err() {
        return String::new();
    }
    let mut response = Vec::new();
    while !response.ends_with(b"hello") {
        match stream.read_u8().await {
            Ok(byte) => response.push(byte),
            Err(_) => break,
        }
    }
    String::from_utf8(response).unwrap().lines().next().unwrap_or_default().to_owned()
}

/// Waits until the other side closes the connection.
async fn closed(mut stream: impl AsyncReadExt + Unpin) {
    let _ = timeout(LONG, stream.read_to_end(&mut Vec::new())).await.expect("it is not closed");
}

#[tokio::test]
async fn the_kernel_answers_hundreds_of_handshakes_for_a_stalled_process() {
    let listening = Listening::start(Security::Plain, 8, NEVER).await;
    assert_eq!(ask(&mut listening.connect().await, "/").await, "HTTP/1.1 200 OK");
    // These calls block the runtime's only thread, so nothing is accepted.
    for _ in 0..500 {
        std::net::TcpStream::connect_timeout(&listening.address, LONG).unwrap();
    }
}

#[tokio::test]
async fn idle_unauthenticated_clients_lock_nobody_out() {
    // Two of the slots are reserved for unauthenticated clients.
    let listening = Listening::start(Security::Plain, 8, NEVER).await;
    let mut known = listening.connect().await;
    assert_eq!(ask(&mut known, "/known").await, "HTTP/1.1 200 OK");
    let mut idle = Vec::new();
    for _ in 0..30 {
        idle.push(listening.connect().await);
    }
    let mut newcomer = listening.connect().await;
    assert_eq!(ask(&mut newcomer, "/known").await, "HTTP/1.1 200 OK");
    // The oldest was evicted.
    closed(idle.remove(0)).await;
    for stream in [&mut known, &mut newcomer] {
        assert_eq!(ask(stream, "/").await, "HTTP/1.1 200 OK", "it was proven");
    }
}

#[tokio::test]
async fn only_unauthenticated_connections_time_out() {
    let listening = Listening::start(Security::Plain, 8, AUTHENTICATION_TIMEOUT).await;
    let mut known = listening.connect().await;
    assert_eq!(ask(&mut known, "/known").await, "HTTP/1.1 200 OK");
    closed(listening.connect().await).await;
    assert_eq!(ask(&mut known, "/").await, "HTTP/1.1 200 OK");
}

#[tokio::test]
async fn known_clients_are_bounded_too() {
    let listening = Listening::start(Security::Plain, 8, NEVER).await;
    let mut known = Vec::new();
    for _ in 0..6 {
        let mut stream = listening.connect().await;
        assert_eq!(ask(&mut stream, "/known").await, "HTTP/1.1 200 OK");
        known.push(stream);
    }
    assert_eq!(ask(&mut listening.connect().await, "/known").await, "HTTP/1.1 429 Too Many Requests");
    drop(known.pop());
    let started = Instant::now();
    while ask(&mut listening.connect().await, "/known").await != "HTTP/1.1 200 OK" {
        assert!(started.elapsed() < LONG, "the slot is not free again");
    }
}

#[tokio::test]
async fn in_flight_requests_complete_at_shutdown() {
    let Listening { address, end, served } = Listening::start(Security::Plain, 8, NEVER).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    assert_eq!(ask(&mut stream, "/known").await, "HTTP/1.1 200 OK");
    let asked = tokio::spawn(async move { ask(&mut stream, "/slow").await });
    timeout(LONG, SLOW_REQUEST.notified()).await.unwrap();
    end.send(()).unwrap();
    assert_eq!(asked.await.unwrap(), "HTTP/1.1 200 OK");
    timeout(LONG, served).await.unwrap().unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn certificates_authenticate_a_connection_and_pings_do_not() {
    let now = Timestamp::EPOCH + SystemTime::now().duration_since(UNIX_EPOCH).unwrap().into();
    let name = |text| icefield_spec::Name::new(text).unwrap();
    let authority = CertificateAuthority::create(&name("shop"), now).unwrap();
    let issue = |identity| {
        let key = KeyPair::generate().unwrap();
        let chain = authority.issue(&key.request().unwrap(), &identity, Duration::from_secs(600), now).unwrap();
        Credential::new(chain, key).unwrap()
    };
    let bundle = icefield_pki::Bundle::from(&authority);
    let config = icefield_pki::server_config(&bundle, &issue(Identity::Server(name("s1"))));
    let security = Security::Rotating(Arc::new(move || Some(Arc::clone(&config))));
    let listening = Listening::start(security, 8, AUTHENTICATION_TIMEOUT).await;
    let connect = async |credential: Option<&Credential>| {
        let config = Arc::new(client_config(&bundle, credential, ExpectedPeer::Server));
        let server = ServerName::try_from("server.icefield").unwrap();
        let stream = TlsConnector::from(config).connect(server, listening.connect().await).await.unwrap();
        // The `h2` library answers every PING.
        h2::client::handshake(stream).await.unwrap()
    };
    let node = issue(Identity::Node(name("n1")));
    let started = Instant::now();
    let (_idle, stranger) = connect(None).await;
    let (requests, known) = connect(Some(&node)).await;
    let known = tokio::spawn(known);
    let _ = timeout(LONG, stranger).await.expect("a stranger stays for ever");
    assert!(started.elapsed() > AUTHENTICATION_TIMEOUT / 2, "{:?}", started.elapsed());
    tokio::time::sleep(AUTHENTICATION_TIMEOUT).await;
    assert!(!known.is_finished());
    let (answer, _) =
        requests.ready().await.unwrap().send_request(Request::get("https://x/").body(()).unwrap(), true).unwrap();
    assert_eq!(answer.await.unwrap().status(), 200);
}
