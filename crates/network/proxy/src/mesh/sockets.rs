//! Listeners that the worker binds itself: one per mesh address, when no firewall redirects connections.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;

use icefield_spec::Mesh;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use super::MeshTable;
use crate::listener::{BACKLOG, ListeningPort};
use crate::worker::{Proxy, accept, spawn_connection};

/// The accept loops for the mesh addresses.
#[derive(Default)]
pub(super) struct MeshListeners {
    open: BTreeMap<SocketAddrV4, AbortHandle>,
    tasks: JoinSet<()>,
}

impl MeshListeners {
    /// Listens on exactly the addresses of `mesh`. Returns a message for the operator if one cannot be bound.
    pub(super) fn sync(&mut self, proxy: &Arc<Proxy>, mesh: &MeshTable) -> Option<String> {
        let desired = mesh.listening_addresses();
        self.open.extract_if(.., |address, _| !desired.contains(address)).for_each(|(_, task)| task.abort());
        while self.tasks.try_join_next().is_some() {}
        let mut problem = None;
        for address in desired {
            if !self.open.contains_key(&address)
                && let Err(error) = self.listen(proxy, address)
            {
                problem = Some(format!("the mesh cannot listen on {address}: {error}"));
            }
        }
        problem
    }

    fn listen(&mut self, proxy: &Arc<Proxy>, address: SocketAddrV4) -> io::Result<()> {
        let listener = TcpListener::from_std(ListeningPort::shared(address.into())?.into())?;
        self.open.insert(address, self.tasks.spawn(accept_until_drained(Arc::clone(proxy), listener)));
        Ok(())
    }

    /// Waits until the worker is draining and every accept queue is empty.
    pub(super) async fn until_closed(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }
}

async fn accept_until_drained(proxy: Arc<Proxy>, listener: TcpListener) {
    let port: Arc<str> = Mesh::OUTBOUND_PORT_NAME.into();
    tokio::select! {
        () = accept(&proxy, &port, &listener) => {}
        () = proxy.until_draining() => {}
    }
    // The next worker does not share this queue, so closing the socket would reset what is in it. The runtime may not have noticed
    // the newest connections, so this asks the kernel.
    let Ok(listener) = listener.into_std() else { return };
    for (socket, peer) in std::iter::from_fn(|| listener.accept().ok()).take(BACKLOG.into()) {
        if let Ok(socket) = socket.set_nonblocking(true).and_then(|()| TcpStream::from_std(socket)) {
            spawn_connection(Arc::clone(&proxy), &port, socket, peer.ip());
        }
    }
}
