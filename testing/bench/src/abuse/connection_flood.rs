//! A flood of idle connections: how many stay open, and their effect on legitimate clients.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use icefield_api::NodeState;
use icefield_client::{ClientError, LogRequest};
use icefield_pki::{Bundle, ExpectedPeer, client_config};
use icefield_spec::{ReplicaIndex, ServiceName};
use serde::Serialize;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::legitimate::{ClientTask, RequestStats, repeat};
use crate::secured::SecureCluster;
use crate::{Common, Failure};

/// The results for a server and an agent.
#[derive(Debug, Serialize)]
pub(super) struct ConnectionFlood {
    seconds: f64,
    /// The server's limit of open files.
    open_files: u32,
    /// HTTP/2 connections without a login that answer each PING and send no request.
    idle_http2: IdleConnections,
    /// TCP connections to the agent over which nothing is sent.
    idle_tcp: IdleConnections,
    /// Requests of a user with the role `viewer` who reads none of the responses' bodies, by status.
    unread: BTreeMap<u16, usize>,
    /// True if a node was declared lost meanwhile; goal: none is.
    node_lost: bool,
    /// The requests of legitimate clients, each over a new connection; goal: none fails.
    clients: BTreeMap<&'static str, RequestStats>,
}

/// Connections that are opened again a while after the other end has closed them.
#[derive(Debug, Clone, Copy, Serialize)]
struct IdleConnections {
    /// The number of connections if none was closed.
    wanted: usize,
    /// The number of times that the other end closed one.
    closed: usize,
}

/// The server's limit of open files. In production it is higher; a low limit lets a few hundred connections act like
/// thousands.
const OPEN_FILES: u32 = 600;
const IDLE_HTTP2: usize = 400;
const IDLE_TCP: usize = 300;
const UNREAD: usize = 400;
/// The length of the attack. It is longer than an unauthenticated connection may stay open.
const TIME: Duration = Duration::from_secs(14);
/// The delay before reconnecting.
const AGAIN: Duration = Duration::from_secs(4);

/// The error that closed a connection or failed a request.
type ConnectionError = Box<dyn std::error::Error + Send + Sync>;

const FILE: &str = r#"
cluster("crowded")
node("n1", cpu = 2, memory = "1GiB")
service("web", run = exec(["sh", "-c", "echo hello; exec sleep 1000"]), cpu = "10m", memory = "16MiB")
"#;

impl ConnectionFlood {
    pub(super) fn met(&self) -> bool {
        !self.node_lost && self.clients.values().all(|stats| stats.failed == 0 && stats.requests > 0)
    }
}

/// Attacks a server and an agent in all these ways at once.
pub(super) async fn measure(common: &Common) -> Result<ConnectionFlood, Failure> {
    let mut secured = SecureCluster::start(common, Some(OPEN_FILES))?;
    let agent: SocketAddr = secured.agent("n1")?.parse()?;
    secured.apply(FILE)?;
    let client = secured.client();
    let web = "web".parse::<ServiceName>()?;
    for number in 0..40 {
        client.note(&format!("{number}: {}", "a note that makes events large ".repeat(16))).await?;
    }
    let began = Instant::now();
    while client.logs(&web, ReplicaIndex::new(0), &LogRequest::default()).await.is_err() {
        if began.elapsed() > Duration::from_secs(30) {
            return Err("the service has no log".into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let viewer = secured.run(&["auth", "token", "create", "vera", "--role", "viewer"])?;
    let server = secured.address.parse()?;
    let bundle = client.trust().await?.bundle;
    let taken = never_read(server, bundle.clone(), viewer).await;
    let (unread, _held) = taken.map_err(|error| -> Failure { error })?;

    let mut attackers = JoinSet::new();
    let closed = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    for number in 0..IDLE_HTTP2 {
        let bundle = bundle.clone();
        let closed = Arc::clone(&closed[0]);
        attackers.spawn(keep_connected(closed, move || idle_http2(attacker(number), server, bundle.clone())));
    }
    for number in 0..IDLE_TCP {
        let closed = Arc::clone(&closed[1]);
        attackers.spawn(keep_connected(closed, move || idle_tcp(attacker(number), agent)));
    }
    let began = Instant::now();
    let over = Arc::new(AtomicBool::new(false));
    // The legitimate clients start when the attackers have taken their connections.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let lost = Arc::new(AtomicBool::new(false));
    // The server must run until the closed connections are counted.
    let secured = Arc::new(secured);
    let tasks = start_clients(&secured, &web, &over, &lost);
    tokio::time::sleep(TIME).await;
    over.store(true, Ordering::Relaxed);
    let mut clients = BTreeMap::new();
    for (kind, task) in tasks {
        clients.insert(kind, RequestStats::of(task.await?));
    }
    let seconds = began.elapsed().as_secs_f64();
    let [http2, tcp] = closed.map(|closed| closed.load(Ordering::Relaxed));
    Ok(ConnectionFlood {
        seconds,
        open_files: OPEN_FILES,
        idle_http2: IdleConnections { wanted: IDLE_HTTP2, closed: http2 },
        idle_tcp: IdleConnections { wanted: IDLE_TCP, closed: tcp },
        unread,
        node_lost: lost.load(Ordering::Relaxed),
        clients,
    })
}

/// Starts the legitimate clients, one of each kind. `lost` becomes true if one of them sees a lost node.
fn start_clients(
    secured: &Arc<SecureCluster>,
    web: &ServiceName,
    over: &Arc<AtomicBool>,
    lost: &Arc<AtomicBool>,
) -> [(&'static str, ClientTask); 3] {
    [
        ("status", {
            let secured = Arc::clone(secured);
            let lost = Arc::clone(lost);
            repeat(over, move |_| {
                let client = secured.client().retry_for(Duration::ZERO);
                let lost = Arc::clone(&lost);
                async move {
                    let status = client.status(None, Duration::ZERO).await?;
                    lost.fetch_or(status.nodes.iter().any(|node| node.state == NodeState::Lost), Ordering::Relaxed);
                    Ok(())
                }
            })
        }),
        ("notes", {
            let secured = Arc::clone(secured);
            repeat(over, move |number| {
                let client = secured.client().retry_for(Duration::ZERO);
                async move { client.note(&format!("note {number}")).await.map(drop) }
            })
        }),
        ("logs", {
            let secured = Arc::clone(secured);
            let web = web.clone();
            repeat(over, move |_| {
                let client = secured.client().retry_for(Duration::ZERO);
                let web = web.clone();
                async move {
                    drop(
                        client
                            .logs(&web, ReplicaIndex::new(0), &LogRequest { tail: Some(1), ..LogRequest::default() })
                            .await?,
                    );
                    Ok::<_, ClientError>(())
                }
            })
        }),
    ]
}

/// Keeps a connection open, and opens another one whenever it is closed.
async fn keep_connected<F: Future<Output = Result<(), ConnectionError>>>(
    closed: Arc<AtomicUsize>,
    connection: impl Fn() -> F,
) {
    loop {
        // The attacker reconnects, whatever the reason was.
        let _ = connection().await;
        closed.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(AGAIN).await;
    }
}

/// Returns the source address of the attack with this number. Twenty addresses share the attacks, as a few machines with many connections
/// each would. None is the address of the legitimate clients: before a handshake ends, a listener has nothing else to tell them apart by.
const fn attacker(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 66, 0, 1 + (number % 20) as u8)
}

async fn connect(from: Ipv4Addr, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((from, 0).into())?;
    socket.connect(to).await
}

async fn idle_tcp(from: Ipv4Addr, to: SocketAddr) -> Result<(), ConnectionError> {
    connect(from, to).await?.read_to_end(&mut Vec::new()).await?;
    Ok(())
}

async fn secure(from: Ipv4Addr, to: SocketAddr, bundle: &Bundle) -> Result<TlsStream<TcpStream>, ConnectionError> {
    let config = Arc::new(client_config(bundle, None, ExpectedPeer::Server));
    Ok(TlsConnector::from(config).connect("server.icefield".try_into()?, connect(from, to).await?).await?)
}

/// Opens an HTTP/2 connection and sends no request. The library answers the PINGs.
async fn idle_http2(from: Ipv4Addr, to: SocketAddr, bundle: Bundle) -> Result<(), ConnectionError> {
    let (_requests, connection) = h2::client::handshake(secure(from, to, &bundle).await?).await?;
    Ok(connection.await?)
}

/// Requests events over HTTP/2 with a flow-control window of 0 bytes, so that the server cannot send any body. Returns
/// the number of responses by status, and a value that keeps them open.
async fn never_read(
    to: SocketAddr,
    bundle: Bundle,
    token: String,
) -> Result<(BTreeMap<u16, usize>, impl Send), ConnectionError> {
    let mut statuses = BTreeMap::new();
    let mut held = Vec::new();
    let mut connections = JoinSet::new();
    for _ in 0..UNREAD / 200 {
        let stream = secure(Ipv4Addr::LOCALHOST, to, &bundle).await?;
        let mut builder = h2::client::Builder::new();
        let (mut requests, connection) = builder.initial_window_size(0).handshake::<_, bytes::Bytes>(stream).await?;
        connections.spawn(connection);
        for _ in 0..200 {
            requests = requests.ready().await?;
            let request = http::Request::get(format!("https://{to}/v1/events"));
            let request = request.header("authorization", format!("Bearer {token}")).body(())?;
            let answer = requests.send_request(request, true)?.0.await?;
            *statuses.entry(answer.status().as_u16()).or_default() += 1;
            held.push(answer);
        }
    }
    Ok((statuses, (held, connections)))
}
