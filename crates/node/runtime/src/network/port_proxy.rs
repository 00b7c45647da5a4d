//! The port proxy, which forwards addresses of the host to one replica.
//!
//! In user mode it carries all traffic from the host. In host mode, DNAT takes external IPv4 traffic past it, so that replicas see their
//! clients' addresses. It then serves localhost and IPv6, and keeps other programs from binding the port.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::ReplicaNetwork;
use super::listeners::{Forward, Transport};
use crate::data::ReplicaDir;
use crate::launch::read_spec;

/// The permits for TCP connections, each of which has 16 KiB of buffers. Further clients wait in the accept queue.
static CONNECTIONS: Semaphore = Semaphore::const_new(4_096);
/// The maximum number of UDP clients of one socket. A new one replaces the one that has been idle for longest.
const MAX_FLOWS: usize = 1_024;
const MAX_DATAGRAM_BYTES: usize = 65_535;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, and between attempts to take over an address on localhost.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Binds the replica's addresses on the host, enters the node's network namespace, and spawns the tasks that forward them.
pub(super) fn start(dirs: &ReplicaDir) -> io::Result<()> {
    let spec = read_spec(dirs).map_err(io::Error::other)?;
    let ReplicaNetwork { attachment, ports, .. } = ReplicaNetwork::required(&spec)?;
    let node = spec.resolve_node()?;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let mut waiting = Vec::new();
    for port in ports.values() {
        let to = SocketAddr::from((attachment.address, port.inner));
        for address in port.addresses(node, attachment.is_user_mode()) {
            for &transport in &port.transports {
                let forward = Forward { transport, from: SocketAddr::new(address, port.host), to };
                if !node.is_loopback() || address == node {
                    serve(forward, None)?;
                } else if !serve_localhost(forward, node)? {
                    waiting.push(forward);
                }
            }
        }
    }
    attachment.join_user_namespace()?;
    if !waiting.is_empty() {
        // This thread stays in the host's network namespace.
        let runtime = Handle::current();
        std::thread::Builder::new().spawn(move || {
            let _context = runtime.enter();
            while !waiting.is_empty() {
                std::thread::sleep(RETRY_INTERVAL);
                waiting.retain(|forward| !serve_localhost(*forward, node).unwrap_or(false));
            }
        })?;
    }
    attachment.join_network_namespace()
}

/// Serves an address on localhost, which the nodes of a dev cluster share. Returns false while another one of them serves it.
fn serve_localhost(forward: Forward, node: IpAddr) -> io::Result<bool> {
    // An abstract socket is a lock with the same scope as the port, and it ends with its process. Each dev cluster has its own /24.
    let cluster = IpNet::new_assert(node, 24).network();
    match UnixDatagram::bind_addr(&UnixAddress::from_abstract_name(format!("icefield/{cluster}/{forward}"))?) {
        Ok(lock) => serve(forward, Some(lock)).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(false),
        Err(error) => Err(error),
    }
}

/// Binds an address, and spawns the task that forwards it and holds `lock`.
fn serve(forward: Forward, lock: Option<UnixDatagram>) -> io::Result<()> {
    let Some(socket) = forward.bind()? else { return Ok(()) };
    let task = spawn_forwarder(forward, socket)?;
    tokio::spawn(async move {
        let _lock = lock;
        task.await
    });
    Ok(())
}

fn spawn_forwarder(forward: Forward, socket: OwnedFd) -> io::Result<JoinHandle<()>> {
    Ok(match forward.transport {
        Transport::Tcp => tokio::spawn(forward_connections(TcpListener::from_std(socket.into())?, forward.to)),
        Transport::Udp => tokio::spawn(forward_datagrams(Arc::new(UdpSocket::from_std(socket.into())?), forward.to)),
    })
}

async fn forward_connections(listener: TcpListener, to: SocketAddr) {
    loop {
        // Usually file descriptor exhaustion, which clears as connections close.
        let Ok((client, _)) = listener.accept().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let permit = CONNECTIONS.acquire().await;
        tokio::spawn(async move {
            let _permit = permit;
            forward_connection(client, to).await
        });
    }
}

async fn forward_connection(mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let mut replica = timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await??;
    for stream in [&client, &replica] {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(stream, true)?;
    }
    tokio::io::copy_bidirectional(&mut client, &mut replica).await.map(drop)
}

/// The traffic of one UDP client. It has its own socket, so that the replica's responses name their recipient.
struct Flow {
    /// A non-blocking handle for sending. Tokio's would drop the first datagram, because it does not know yet that it is writable.
    socket: std::net::UdpSocket,
    responses: JoinHandle<()>,
    last_used: Instant,
}

impl Flow {
    fn open(listener: &Arc<UdpSocket>, client: SocketAddr, to: SocketAddr) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(to)?;
        socket.set_nonblocking(true)?;
        let receiver = UdpSocket::from_std(socket.try_clone()?)?;
        let listener = Arc::clone(listener);
        let responses = tokio::spawn(async move {
            while let Some((datagram, _)) = receive(&receiver).await {
                // UDP may lose datagrams.
                let _ = listener.send_to(&datagram, client).await;
            }
        });
        Ok(Self { socket, responses, last_used: Instant::now() })
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.responses.abort();
    }
}

async fn forward_datagrams(listener: Arc<UdpSocket>, to: SocketAddr) {
    let mut flows: HashMap<SocketAddr, Flow> = HashMap::new();
    while let Some((datagram, client)) = receive(&listener).await {
        if !flows.contains_key(&client) && flows.len() >= MAX_FLOWS {
            let oldest = flows.iter().min_by_key(|(_, flow)| flow.last_used).map(|(client, _)| *client);
            flows.retain(|client, _| Some(*client) != oldest);
        }
        let Ok(mut flow) = flows.remove(&client).map_or_else(|| Flow::open(&listener, client, to), Ok) else {
            continue;
        };
        // An error may only report that an earlier datagram was refused, so the send is repeated once.
        let _ = flow.socket.send(&datagram).or_else(|_| flow.socket.send(&datagram));
        flow.last_used = Instant::now();
        flows.insert(client, flow);
    }
}

/// Returns the next datagram and its sender. An idle socket holds no buffer.
async fn receive(socket: &UdpSocket) -> Option<(Vec<u8>, SocketAddr)> {
    loop {
        // Waiting for readiness never yields by itself, so a flood would starve the other tasks.
        tokio::task::coop::consume_budget().await;
        socket.readable().await.ok()?;
        let mut datagram = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        if let Ok((_, sender)) = socket.try_recv_buf_from(&mut datagram) {
            return Some((datagram, sender));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn proxy(transport: Transport, to: SocketAddr) -> SocketAddr {
        let forward = Forward { transport, from: (Ipv4Addr::LOCALHOST, 0).into(), to };
        let socket = forward.bind().unwrap().unwrap();
        let address = rustix::net::getsockname(&socket).unwrap().try_into().unwrap();
        spawn_forwarder(forward, socket).unwrap();
        address
    }

    #[tokio::test]
    async fn a_response_follows_a_half_close() {
        let replica = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(proxy(Transport::Tcp, replica.local_addr().unwrap())).await.unwrap();
        client.write_all(b"ping").await.unwrap();
        client.shutdown().await.unwrap();
        let mut server = replica.accept().await.unwrap().0;
        let mut text = String::new();
        server.read_to_string(&mut text).await.unwrap();
        server.write_all(b" pong").await.unwrap();
        drop(server);
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "ping pong");
    }

    #[tokio::test]
    async fn each_udp_client_gets_its_own_response() {
        let replica = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = proxy(Transport::Udp, replica.local_addr().unwrap());
        let mut clients = Vec::new();
        for length in [0, 1, 60_000] {
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            client.send_to(&vec![7; length], address).await.unwrap();
            clients.push((client, length, receive(&replica).await.unwrap()));
        }
        for (client, length, (datagram, sender)) in clients {
            replica.send_to(&datagram, sender).await.unwrap();
            assert_eq!(receive(&client).await, Some((vec![7; length], address)));
        }
    }
}
