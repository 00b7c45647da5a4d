//! The DNS server of one container or virtual machine.
//!
//! It runs in the replica's monitor process and reads its names from a file, so they resolve while the agent is down.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use icefield_spec::ServiceName;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, UdpSocket};

use crate::forward::{Forward, Forwarder};
use crate::resolver::Resolver;
use crate::server::serve_udp;
use crate::table::NameTable;
use crate::zone::Zone;

mod view;

pub(crate) use view::ReplicaView;

/// The settings of a replica's DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaResolver {
    /// A file with a [`NameTable`] as JSON. It must be replaced by a rename, never written in place.
    pub names: PathBuf,
    /// The replica's service, which decides the names that it can resolve.
    pub service: ServiceName,
    /// The replica's own address.
    pub address: Ipv4Addr,
}

/// Spawns the DNS server of one replica on the current Tokio runtime.
///
/// The sockets must be reachable by that replica alone. Queries are forwarded from the network namespace of the runtime's
/// threads. Until the name table exists, the names of services get SERVFAIL.
///
/// # Errors
/// Fails if the sockets cannot be registered with the runtime.
///
/// # Panics
/// Panics outside a Tokio runtime with I/O and timers.
pub fn serve_replica(udp: std::net::UdpSocket, tcp: std::net::TcpListener, replica: ReplicaResolver) -> io::Result<()> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let udp = UdpSocket::from_std(udp)?;
    let tcp = TcpListener::from_std(tcp)?;
    let seed = u64::from(replica.address.to_bits()) << 32;
    let table =
        TableFile { replica, loaded: None, forward: Forward::To(Vec::new()), agent: None, resolvers_read: None };
    let resolver = Arc::new(Resolver::for_replica(table, udp.local_addr()?, seed));
    tokio::spawn(serve_udp(Arc::new(udp), Arc::clone(&resolver)));
    tokio::spawn(crate::tcp::serve(tcp, resolver));
    Ok(())
}

/// Follows the file with the name table. It is checked only when a query arrives, so an idle replica causes no work.
#[derive(Debug)]
pub(crate) struct TableFile {
    replica: ReplicaResolver,
    /// The file that was read last. Keeping it open prevents a successor from getting the same inode number.
    loaded: Option<File>,
    forward: Forward,
    agent: Option<SocketAddr>,
    resolvers_read: Option<Instant>,
}

impl TableFile {
    /// Brings `zone` and `forwarder` up to date. If the file is missing or invalid, they keep the last good table.
    pub(crate) fn refresh(&mut self, zone: &RwLock<Zone>, forwarder: &Forwarder) {
        match self.read_if_replaced() {
            Ok(Some(table)) => {
                self.forward = table.forward.clone();
                self.agent = table.agent;
                self.resolvers_read = None;
                *zone.write() = view::zone_for(table, &self.replica.service, self.replica.address);
            }
            Ok(None) => {}
            // A warning for each query would let the replica flood the log.
            Err(error) => tracing::debug!(%error, path = %self.replica.names.display(), "cannot read the name table"),
        }
        if self.resolvers_read.is_none_or(|read| read.elapsed() >= Forwarder::RELOAD_INTERVAL) {
            forwarder.set_resolvers(self.forward.resolvers(self.agent));
            self.resolvers_read = Some(Instant::now());
        }
    }

    fn read_if_replaced(&mut self) -> io::Result<Option<NameTable>> {
        if let Some(loaded) = &self.loaded
            && loaded.metadata()?.ino() == fs::metadata(&self.replica.names)?.ino()
        {
            return Ok(None);
        }
        let file = self.loaded.insert(File::open(&self.replica.names)?);
        Ok(Some(serde_json::from_reader(BufReader::new(file))?))
    }
}

#[cfg(test)]
mod tests;
