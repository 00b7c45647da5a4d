//! The process that serves the traffic.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use icefield_listen::Pool;
use icefield_spec::{Bytes, Gateway, Mesh};
use rustix::net::{SocketType, sockopt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

use crate::access_log::AccessLog;
use crate::balancer::Balancer;
use crate::config_watcher::ConfigWatcher;
use crate::http::Role;
use crate::limits::{self, Slot, SlotHolder, Slots};
use crate::listener::{Listener, allow_backpressure};
use crate::overload::{self, ClientTasks};
use crate::table::{CurrentTable, Table};
use crate::{ProxyFiles, certificates, handover, http, mesh, on_demand, request_counts, stream};

/// The maximum number of concurrent mesh handshakes. An unauthenticated client can make each use 80 KiB.
const MAX_PENDING_HANDSHAKES: u32 = 800;
/// The maximum number of threads that look for the callers of new connections. A burst of them would otherwise start hundreds, each with a
/// heap.
const BLOCKING_THREADS: usize = 4;

/// The state that all connections of a worker share.
pub(crate) struct Proxy {
    pub(crate) table: CurrentTable,
    pub(crate) tls: TlsAcceptor,
    /// The HTTPS port, if any.
    pub(crate) https_port: Option<u16>,
    pub(crate) log: AccessLog,
    /// The TCP connections of a gateway's clients, or the inbound connections of the mesh until they have authenticated.
    clients: Pool,
    /// The connections of the mesh. They are counted separately, so that unauthenticated ones cannot starve them.
    pub(crate) mesh_connections: Slots,
    pub(crate) denials: mesh::Denials,
    /// The in-flight HTTP/2 streams.
    pub(crate) streams: Slots,
    /// The UDP sessions. Their addresses can be spoofed, so they are counted separately from connections.
    pub(crate) sessions: Slots,
    /// The connection tasks, for load shedding in a gateway with a memory limit.
    tasks: Option<Arc<ClientTasks>>,
    /// True once the worker has stopped accepting connections.
    draining: watch::Sender<bool>,
}

impl Proxy {
    /// Returns the current routes.
    pub(crate) fn table(&self) -> Arc<Table> {
        self.table.get()
    }

    /// Spawns the task for a client's connection. It is aborted if the client uses too much memory.
    pub(crate) fn spawn_client_task(
        &self,
        (address, unread): (IpAddr, Arc<AtomicU32>),
        work: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let task = tokio::spawn(work);
        if let Some(tasks) = &self.tasks {
            tasks.add(address, unread, task.abort_handle());
        }
        task
    }

    /// Returns true if a route's backends hold more slots than are free, so that it must leave those to other tenants. One hanging backend
    /// thus gets half of the slots, and two get a third each ("dynamic thresholds", Choudhury and Hahne, 1998).
    pub(crate) fn exceeds_share(&self, table: &Table, balancer: &Balancer) -> bool {
        if !table.is_multi_tenant {
            return false;
        }
        // Idle connections count as free, because they are evicted.
        let used = u32::try_from(self.clients.busy_count()).unwrap_or(u32::MAX).max(self.streams.used());
        let free = table.gateway.connections.saturating_sub(used);
        used > free && balancer.load() > free
    }

    pub(crate) fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Waits until the worker starts draining.
    pub(crate) async fn until_draining(&self) {
        // This fails only without a sender, and `self` has one.
        let _ = self.draining.subscribe().wait_for(|is_draining| *is_draining).await;
    }
}

/// Serves the sockets that [`crate::supervise`] sends over stdin, until stdin closes or SIGTERM arrives, and then drains. Writes the access
/// log to `log`, and keeps a self-signed certificate in the working directory. With a `memory` limit, it sheds load to stay below it.
///
/// # Errors
/// There is no supervisor, the first configuration cannot be read, or the task of a port has panicked.
pub fn work(files: &ProxyFiles, memory: Option<Bytes>, log: impl Write + Send + 'static) -> io::Result<()> {
    let listeners = handover::receive(io::stdin())?;
    let mut runtime = match std::thread::available_parallelism().map_or(1, usize::from) {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = runtime.max_blocking_threads(BLOCKING_THREADS).enable_all().build()?;
    let (table, config_watcher) = ConfigWatcher::start(files, runtime.handle().clone())?;
    let https = listeners.iter().find(|listener| listener.name == Gateway::HTTPS);
    let https = https.and_then(|listener| SocketAddr::try_from(rustix::net::getsockname(&listener.socket).ok()?).ok());
    let proxy = Arc::new(Proxy {
        tls: certificates::acceptor(table.clone()).map_err(io::Error::other)?,
        table,
        https_port: https.map(|address| address.port()),
        log: AccessLog::start(log)?,
        clients: Pool::unlimited(),
        mesh_connections: Slots::default(),
        denials: mesh::Denials::default(),
        streams: Slots::default(),
        sessions: Slots::default(),
        tasks: memory.map(|_| Arc::default()),
        draining: watch::Sender::new(false),
    });
    if let Some((tasks, limit)) = proxy.tasks.clone().zip(memory) {
        let proxy = Arc::clone(&proxy);
        std::thread::Builder::new().name("overload".into()).spawn(move || overload::shed(&proxy, &tasks, limit))?;
    }
    let result = runtime.block_on(serve(&proxy, listeners, config_watcher));
    proxy.log.flush();
    result
}

#[tracing::instrument(name = "proxy_worker", skip_all, fields(pid = std::process::id()))]
async fn serve(
    proxy: &Arc<Proxy>,
    listeners: Vec<Listener>,
    config_watcher: std::thread::JoinHandle<()>,
) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut accepting = JoinSet::new();
    let is_mesh = listeners.iter().any(|listener| listener.name == Mesh::NAME);
    let table_watcher = is_mesh.then(|| mesh::watch_table(Arc::clone(proxy)));
    if is_mesh {
        accepting.spawn(mesh::report_traffic());
    } else {
        accepting.spawn(request_counts::report());
        // It outlasts `accepting`: the connections of a draining worker keep their services awake, too.
        tokio::spawn(on_demand::report_demand(proxy.table.clone()));
    }
    for Listener { name, socket } in listeners {
        let proxy = Arc::clone(proxy);
        match sockopt::socket_type(&socket)? {
            SocketType::DGRAM => accepting.spawn(stream::relay_udp(proxy, name, UdpSocket::from_std(socket.into())?)),
            _ => {
                let listener = TcpListener::from_std(socket.into())?;
                accepting.spawn(async move { accept(&proxy, &name.into(), &listener).await })
            }
        };
    }
    handover::signal(io::stdin())?;
    tokio::spawn(send_heartbeats(Arc::clone(proxy), config_watcher));
    let retired = Arc::clone(proxy);
    std::thread::Builder::new().spawn(move || {
        // An error means that the supervisor is gone, which calls for draining, too.
        let _ = handover::wait(io::stdin());
        retired.draining.send_replace(true);
    })?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = proxy.until_draining() => {}
        // The port would stay open and pass the health check, with nobody serving it.
        Some(Err(panic)) = accepting.join_next() => return Err(io::Error::other(panic)),
    }
    proxy.draining.send_replace(true);
    accepting.shutdown().await;
    if let Some(table_watcher) = table_watcher {
        // A task that has panicked has closed its sockets, too.
        let _ = table_watcher.await;
    }
    while !proxy.clients.is_empty() || !proxy.mesh_connections.is_empty() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn send_heartbeats(proxy: Arc<Proxy>, config_watcher: std::thread::JoinHandle<()>) {
    // A worker whose routes are no longer updated must be replaced, too.
    while !config_watcher.is_finished() {
        // Each connection needs these locks, so a worker in which one is stuck counts as hung, too.
        let _ = (proxy.table(), proxy.clients.is_empty(), proxy.mesh_connections.is_empty());
        handover::send_heartbeat(io::stdin());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Runs the accept loop for the listener of the named `port`.
pub(crate) async fn accept(proxy: &Arc<Proxy>, port: &Arc<str>, listener: &TcpListener) {
    loop {
        let (socket, peer) = icefield_listen::accept(listener, &proxy.clients).await;
        // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
        spawn_connection(Arc::clone(proxy), port, socket, peer.ip().to_canonical());
    }
}

/// Spawns the task for a connection; `None` if a connection limit is reached.
pub(crate) fn spawn_connection(
    proxy: Arc<Proxy>,
    port: &Arc<str>,
    socket: TcpStream,
    peer: IpAddr,
) -> Option<JoinHandle<()>> {
    let table = proxy.table();
    if &**port == Mesh::OUTBOUND_PORT_NAME {
        let target = mesh::original_destination(&socket, &table.mesh)?;
        let holder = SlotHolder::Outbound(table.mesh.service_at(target)?.clone());
        let slot = proxy.mesh_connections.take_for(holder, peer, &table.gateway)?;
        return Some(tokio::spawn(mesh::serve_outbound(proxy, socket, target, slot)));
    }
    let pooled = match &**port {
        Mesh::NAME => {
            limits::admit(&proxy.clients, peer, &Gateway { connections: MAX_PENDING_HANDSHAKES, ..Gateway::default() })
        }
        _ => limits::admit(&proxy.clients, peer, &table.gateway),
    }?;
    allow_backpressure(&socket);
    let own = Arc::clone(&proxy);
    let slot = Slot::of_client(Arc::clone(&pooled), peer);
    let client = (peer, Arc::clone(&slot.unread));
    let task = match &**port {
        Mesh::NAME => tokio::spawn(mesh::serve_inbound(proxy, socket, slot)),
        Gateway::HTTP => own.spawn_client_task(client, http::serve_plain(proxy, socket, slot, Role::Gateway)),
        Gateway::HTTPS => own.spawn_client_task(client, http::serve_tls(proxy, socket, slot)),
        _ => own.spawn_client_task(client, stream::relay_tcp(proxy, Arc::clone(port), socket, slot)),
    };
    pooled.set_task(task.abort_handle());
    Some(task)
}
