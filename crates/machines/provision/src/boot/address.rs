//! The address of a machine's replicas.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use url::Url;

use crate::seed::Seed;

/// Returns the seed's static address, else the source address of the route to a server, else the address of the `last` boot. Returns `None`
/// until it is assigned. Sends no packets.
pub(super) fn find(seed: &Seed, last: Option<IpAddr>) -> Option<IpAddr> {
    let is_own = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
    match &seed.network {
        Some(network) => Some(network.address.addr()).filter(is_own),
        None => seed.servers.iter().find_map(|server| source_address(server)).or(last.filter(is_own)),
    }
}

/// Returns the source address of the route to a server.
fn source_address(server: &str) -> Option<IpAddr> {
    Url::parse(server).ok()?.socket_addrs(|| None).ok()?.into_iter().find_map(|server| {
        let any = if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(server).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
    })
}
