use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The sender of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Client {
    /// A process on this machine.
    Local,
    /// Another machine, or a spoofed address.
    Remote,
}

impl Client {
    /// Classifies the source address of a query. Linux drops packets from outside that claim to come from an address of
    /// this machine.
    pub(crate) fn at(address: IpAddr) -> Self {
        let is_own = address.is_loopback() || source_address_for(address).is_ok_and(|source| source == address);
        if is_own { Self::Local } else { Self::Remote }
    }
}

/// Returns the address from which this machine would send packets to `address`. That is `address` itself if it belongs
/// to this machine. No packet is sent.
fn source_address_for(address: IpAddr) -> io::Result<IpAddr> {
    /// Any port other than 0 works.
    const PORT: u16 = 53;
    let any = match address {
        IpAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        IpAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(any)?;
    socket.connect((address, PORT))?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_knows_its_own_addresses() {
        let own = source_address_for(IpAddr::from([192, 0, 2, 1])).ok();
        for address in [IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 9, 8, 7])].into_iter().chain(own) {
            assert_eq!(Client::at(address), Client::Local, "{address}");
        }
        for address in [[192, 0, 2, 1], [0, 0, 0, 0], [255, 255, 255, 255]] {
            assert_eq!(Client::at(address.into()), Client::Remote, "{address:?}");
        }
    }
}
