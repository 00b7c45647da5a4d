//! Outbound mesh connections from local replicas.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Instant;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::traffic::CountedSocket;
use super::tunnel::{relay, reset};
use super::{CONFIG_LAG_TIMEOUT, Identity, MeshTable, NotConnected, caller, open_tunnel};
use crate::balancer::MAX_ATTEMPTS;
use crate::http::{self, Role};
use crate::limits::Slot;
use crate::listener::allow_backpressure;
use crate::replica::Load;
use crate::table::Table;
use crate::worker::Proxy;

/// Returns the original destination of a connection; `None` if it is not a mesh address.
pub(crate) fn original_destination(socket: &TcpStream, mesh: &MeshTable) -> Option<SocketAddrV4> {
    let address = match socket.local_addr().ok()? {
        _ if mesh.is_redirected => rustix::net::sockopt::ip_original_dst(socket).ok()?,
        SocketAddr::V4(address) => address,
        SocketAddr::V6(_) => return None,
    };
    mesh.is_balanced(address).map(|_| address)
}

/// Forwards a connection to the replica or replicas behind `target`.
pub(crate) async fn serve_outbound(proxy: Arc<Proxy>, socket: TcpStream, target: SocketAddrV4, slot: Slot) {
    let caller = caller::identify(&proxy, &socket).await;
    if caller.is_none()
        && let Some(service) = proxy.table().mesh.service_at(target)
    {
        proxy.denials.add_unknown_caller(service);
    }
    allow_backpressure(&socket);
    // Without boxing, each connection's future would be large enough for both branches.
    if proxy.table().mesh.is_balanced(target) == Some(true) {
        let role = Role::Outbound { caller: caller.map(|caller| caller.name.clone()), target };
        Box::pin(http::serve_plain(proxy, socket, slot, role)).await;
    } else if let Some(caller) = caller {
        Box::pin(serve_opaque_tcp(&proxy, socket, caller, target)).await;
    } else {
        reset(&socket);
    }
}

/// Relays a connection as opaque TCP through a dedicated tunnel.
async fn serve_opaque_tcp(proxy: &Proxy, mut socket: TcpStream, caller: Arc<Identity>, target: SocketAddrV4) {
    let Some((load, mut tunnel)) = Box::pin(connect(proxy, &caller, target)).await else { return reset(&socket) };
    // A long connection must not keep old certificates in memory.
    drop(caller);
    allow_backpressure(&tunnel.get_ref().0.socket);
    relay(&mut socket, &mut tunnel, async { *load.0.node_down.wait().await }).await;
}

async fn connect(
    proxy: &Proxy,
    caller: &Identity,
    target: SocketAddrV4,
) -> Option<(Load, tokio_rustls::client::TlsStream<CountedSocket>)> {
    let mut tried = Vec::new();
    while tried.len() < MAX_ATTEMPTS {
        let pick = |table: &Table| match table.mesh.replicas_at(target) {
            Some(any) => any.pick(&tried, Instant::now()),
            None => table.mesh.replica_at(target).map(Load::of),
        };
        let load = timeout(CONFIG_LAG_TIMEOUT, proxy.table.until(pick))
            .await
            .ok()
            .filter(|load| !tried.contains(&load.0.address))?;
        match open_tunnel(&load.0, caller).await {
            Ok(tunnel) => return Some((load, tunnel)),
            Err(NotConnected::Denied) => return None,
            Err(NotConnected::Unreachable) => tried.push(load.0.address),
        }
    }
    None
}
