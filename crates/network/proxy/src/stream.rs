//! Routes for plain TCP and UDP.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::io::Interest;
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;

use crate::balancer::MAX_ATTEMPTS;
use crate::half_close;
use crate::limits::{Permit, Slot};
use crate::listener::allow_backpressure;
use crate::on_demand::HeldRequest;
use crate::replica::Load;
use crate::worker::Proxy;

/// The idle timeout of a UDP session.
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The largest UDP packet.
const MAX_PACKET: usize = 1 << 16;

/// Relays a client's connection to a replica, until both directions are closed.
pub(crate) async fn relay_tcp(proxy: Arc<Proxy>, port: Arc<str>, mut client: TcpStream, slot: Slot) {
    let start = Instant::now();
    let connecting = slot.busy();
    let Some((load, mut replica)) = connect(&proxy, &port, slot.address).await else { return };
    drop(connecting);
    let timeout = proxy.table().streams.get(&*port).and_then(|(_, balancer)| half_close::timeout_for(balancer));
    allow_backpressure(&replica);
    let relay = async {
        // The protocol is unknown, so the connection counts as idle only until either side has sent something.
        tokio::select! {
            () = until_input(&client) => {}
            () = until_input(&replica) => {}
        }
        let _busy = slot.busy();
        half_close::relay(&mut client, &mut replica, timeout).await
    };
    let bytes = tokio::select! {
        bytes = relay => bytes,
        _ = load.0.node_down.wait() => 0,
    };
    if proxy.table().gateway.access_log {
        let client = slot.address;
        let to = load.0.address;
        let time = start.elapsed().as_millis();
        proxy.log.add(format_args!("client={client} port={port} bytes={bytes} ms={time} to={to}"));
    }
}

/// Waits until the peer has sent a byte, or has closed the connection.
async fn until_input(socket: &TcpStream) {
    // After an error, the relay finds the connection closed.
    let _ = socket.peek(&mut [0]).await;
}

async fn connect(proxy: &Proxy, port: &str, client: IpAddr) -> Option<(Load, TcpStream)> {
    let table = proxy.table();
    let (_, balancer) = table.streams.get(port).filter(|(rules, _)| rules.admit(client))?;
    if proxy.exceeds_share(&table, balancer) {
        return None;
    }
    let balancer = balancer.clone();
    // A held connection must not keep an old table in memory.
    drop(table);
    let mut tried = Vec::new();
    while tried.len() < MAX_ATTEMPTS
        && let Some(load) = balancer.pick(&tried, Instant::now())
    {
        match load.0.connect().await {
            Ok(socket) => return Some((load, socket)),
            // `connect` has ejected the replica, and logged why.
            Err(_) => tried.push(load.0.address),
        }
    }
    let mut held = HeldRequest::default();
    loop {
        let load = held.wait(&balancer).await?;
        if let Ok(socket) = load.0.connect().await {
            return Some((load, socket));
        }
    }
}

/// A UDP session between one client address and one replica.
struct Session {
    /// The socket that is connected to the replica.
    socket: UdpSocket,
    /// True if a packet was relayed since the last idle check.
    is_active: AtomicBool,
    /// True if the kernel has reported that nothing listens at the replica's port.
    has_failed: AtomicBool,
    load: Load,
    _permit: Permit,
}

/// Relays the packets at a port. All packets from one address go to the same replica for as long as that is healthy.
pub(crate) async fn relay_udp(proxy: Arc<Proxy>, port: String, front: UdpSocket) {
    let front = Arc::new(front);
    let mut sessions: HashMap<SocketAddr, Arc<Session>> = HashMap::new();
    let mut reply_tasks = JoinSet::new();
    let mut packet = vec![0; MAX_PACKET];
    loop {
        let (length, client) = tokio::select! {
            Some(ended) = reply_tasks.join_next() => {
                if let Ok(client) = ended {
                    sessions.remove(&client);
                }
                continue;
            }
            received = front.recv_from(&mut packet) => match received {
                Ok(received) => received,
                // An error concerns only one packet.
                Err(_) => continue,
            },
        };
        let session = match sessions.entry(client) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let Some(session) = open_session(&proxy, &port, client.ip().to_canonical()).map(Arc::new) else {
                    continue;
                };
                reply_tasks.spawn(relay_replies(
                    Arc::clone(&proxy),
                    port.clone(),
                    Arc::clone(&session),
                    (Arc::clone(&front), client),
                ));
                place.insert(session)
            }
        };
        session.is_active.store(true, Relaxed);
        // A packet that cannot be sent at once is dropped, as a router would do.
        let sent = rustix::net::send(&session.socket, &packet[..length], rustix::net::SendFlags::DONTWAIT);
        session.has_failed.fetch_or(sent == Err(rustix::io::Errno::CONNREFUSED), Relaxed);
    }
}

fn open_session(proxy: &Proxy, port: &str, client: IpAddr) -> Option<Session> {
    let table = proxy.table();
    let (_, balancer) = table.streams.get(port).filter(|(rules, _)| rules.admit(client))?;
    let permit = proxy.sessions.take_session(client, &table.gateway)?;
    let load = balancer.pick(&[], Instant::now())?;
    let any: IpAddr =
        if load.0.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let open = || {
        let socket = std::net::UdpSocket::bind((any, 0))?;
        socket.connect(load.0.address)?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    };
    let socket =
        open().inspect_err(|error| tracing::warn!(throttled = true, port, %error, "cannot open a UDP session")).ok()?;
    let (is_active, has_failed) = Default::default();
    Some(Session { socket, is_active, has_failed, load, _permit: permit })
}

/// Relays a replica's packets to the client, until the session is idle or the route changes. Returns the client's address.
async fn relay_replies(
    proxy: Arc<Proxy>,
    port: String,
    session: Arc<Session>,
    (front, client): (Arc<UdpSocket>, SocketAddr),
) -> SocketAddr {
    let is_routed = || {
        let table = proxy.table();
        let Some((rules, balancer)) = table.streams.get(&port) else { return false };
        let mut replicas = balancer.replicas();
        rules.admit(client.ip().to_canonical()) && replicas.any(|replica| replica.address == session.load.0.address)
    };
    let mut checks = tokio::time::interval(Duration::from_secs(1));
    let mut last_activity = Instant::now();
    loop {
        let keep_open = tokio::select! {
            ready = session.socket.ready(Interest::READABLE | Interest::ERROR) => {
                ready.is_ok_and(|ready| !ready.is_error()) && forward_reply(&session, &front, client).is_ok()
            }
            _ = checks.tick() => {
                if session.is_active.swap(false, Relaxed) {
                    last_activity = Instant::now();
                }
                last_activity.elapsed() < UDP_IDLE_TIMEOUT && !session.has_failed.load(Relaxed) && is_routed()
            }
        };
        if !keep_open {
            return client;
        }
        tokio::task::yield_now().await;
    }
}

/// Forwards one packet. It is not async, so that its buffer is on the stack rather than in each session's future.
fn forward_reply(session: &Session, front: &UdpSocket, client: SocketAddr) -> io::Result<()> {
    let mut packet = [0; MAX_PACKET];
    match session.socket.try_recv(&mut packet) {
        Ok(length) => {
            session.is_active.store(true, Relaxed);
            // A packet that cannot be sent at once is dropped, as a router would do.
            let _ = rustix::net::sendto(front, &packet[..length], rustix::net::SendFlags::DONTWAIT, &client);
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error),
    }
}
