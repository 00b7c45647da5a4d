//! Blocking rtnetlink(7) requests for links, IPv4 addresses and routes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd as _, BorrowedFd};

use ipnet::Ipv4Net;
use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressMessage, AddressScope};
use netlink_packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteScope, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use netlink_sys::{Socket, SocketAddr};
use rustix::io::Errno;

const NETLINK_ROUTE: i32 = 0;

/// A connection to the kernel. It stays in the network namespace in which it was opened. All methods return the kernel's errors.
#[derive(Debug)]
pub struct Netlink(Socket);

/// A network interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// The interface index.
    pub index: u32,
    /// The MTU in bytes.
    pub mtu: u32,
    /// True if it is administratively up.
    pub is_up: bool,
}

/// An IPv4 route of the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The destination prefix.
    pub destination: Ipv4Net,
    /// The index of the outgoing interface; `None` to derive it from the gateway.
    pub device: Option<u32>,
    /// The next hop; `None` if the destination is on the link.
    pub gateway: Option<Ipv4Addr>,
    /// The preferred source address.
    pub source: Option<Ipv4Addr>,
    /// The number that identifies the route's owner, as in `ip route show proto 77`.
    pub protocol: u8,
}

impl Route {
    /// The [`Self::protocol`] of Icefield's routes.
    pub const PROTOCOL: u8 = 77;

    /// Creates a route to a destination on the link `device`.
    pub const fn on_link(destination: Ipv4Net, device: u32) -> Self {
        Self { destination, device: Some(device), gateway: None, source: None, protocol: Self::PROTOCOL }
    }

    /// Creates a route through `gateway`.
    pub const fn via(destination: Ipv4Net, gateway: Ipv4Addr) -> Self {
        Self { destination, device: None, gateway: Some(gateway), source: None, protocol: Self::PROTOCOL }
    }

    fn message(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header.address_family = AddressFamily::Inet;
        message.header.destination_prefix_length = self.destination.prefix_len();
        message.header.table = RouteHeader::RT_TABLE_MAIN;
        message.header.protocol = self.protocol.into();
        message.header.kind = RouteType::Unicast;
        message.header.scope = if self.gateway.is_some() { RouteScope::Universe } else { RouteScope::Link };
        message.attributes.push(RouteAttribute::Destination(RouteAddress::Inet(self.destination.network())));
        message.attributes.extend(self.device.map(RouteAttribute::Oif));
        message.attributes.extend(self.gateway.map(RouteAddress::Inet).map(RouteAttribute::Gateway));
        message.attributes.extend(self.source.map(RouteAddress::Inet).map(RouteAttribute::PrefSource));
        message
    }

    fn parse(message: Message) -> Option<Self> {
        let Message::NewRoute(RouteMessage { header, attributes, .. }) = message else { return None };
        if header.table != RouteHeader::RT_TABLE_MAIN {
            return None;
        }
        let protocol = header.protocol.into();
        let mut route = Self { destination: Ipv4Net::default(), device: None, gateway: None, source: None, protocol };
        for attribute in attributes {
            match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                    route.destination = Ipv4Net::new(address, header.destination_prefix_length).ok()?;
                }
                RouteAttribute::Oif(device) => route.device = Some(device),
                RouteAttribute::Gateway(RouteAddress::Inet(address)) => route.gateway = Some(address),
                RouteAttribute::PrefSource(RouteAddress::Inet(address)) => route.source = Some(address),
                _ => {}
            }
        }
        Some(route)
    }
}

impl Netlink {
    /// The index of the interface `lo`.
    pub const LOOPBACK: u32 = 1;

    /// Connects in the network namespace of the calling thread.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self(socket))
    }

    /// Returns the interface with this name, if there is one.
    pub fn link(&self, name: &str) -> io::Result<Option<Link>> {
        self.find_link(named_link(name))
    }

    /// Returns the interface that has `address`, if there is one.
    pub fn link_with_address(&self, address: IpAddr) -> io::Result<Option<Link>> {
        let attributes = [AddressAttribute::Local(address), AddressAttribute::Address(address)];
        let has_it = |message: &AddressMessage| message.attributes.iter().any(|found| attributes.contains(found));
        let Some(found) = self.addresses()?.into_iter().find(has_it) else { return Ok(None) };
        let mut message = LinkMessage::default();
        message.header.index = found.header.index;
        self.find_link(message)
    }

    fn find_link(&self, message: LinkMessage) -> io::Result<Option<Link>> {
        let mut responses = match self.request(Message::GetLink(message), NLM_F_ACK) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => return Ok(None),
            responses => responses?,
        };
        let Some(Message::NewLink(link)) = responses.pop() else { return Ok(None) };
        let is_up = link.header.flags.contains(LinkFlags::Up);
        Ok(link.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(Link { index: link.header.index, mtu: *mtu, is_up }),
            _ => None,
        }))
    }

    /// Creates an interface of the kernel's WireGuard.
    pub fn add_wireguard(&self, name: &str) -> io::Result<()> {
        self.add_link(named_link(name), vec![LinkInfo::Kind(InfoKind::Wireguard)])
    }

    /// Creates a bridge.
    pub fn add_bridge(&self, name: &str) -> io::Result<()> {
        self.add_link(named_link(name), vec![LinkInfo::Kind(InfoKind::Bridge)])
    }

    /// Creates a veth with the MAC address `mac`. Its other end is `peer` in the network namespace `namespace`.
    pub fn add_veth(&self, name: &str, mac: [u8; 6], peer: &str, namespace: BorrowedFd<'_>) -> io::Result<()> {
        let mut peer = named_link(peer);
        peer.attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        let mut message = named_link(name);
        message.attributes.push(LinkAttribute::Address(mac.to_vec()));
        let peer = LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)]));
        self.add_link(message, vec![LinkInfo::Kind(InfoKind::Veth), peer])
    }

    fn add_link(&self, mut message: LinkMessage, info: Vec<LinkInfo>) -> io::Result<()> {
        message.attributes.push(LinkAttribute::LinkInfo(info));
        self.change(Message::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Makes an interface a port of a bridge.
    pub fn set_controller(&self, device: u32, bridge: u32) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = device;
        message.attributes.push(LinkAttribute::Controller(bridge));
        self.change(Message::SetLink(message), 0)
    }

    /// Adds a permanent ARP entry.
    pub fn add_neighbour(&self, device: u32, address: Ipv4Addr, mac: [u8; 6]) -> io::Result<()> {
        let mut message = NeighbourMessage::default();
        message.header.family = AddressFamily::Inet;
        message.header.ifindex = device;
        message.header.state = NeighbourState::Permanent;
        message.attributes.push(NeighbourAttribute::Destination(NeighbourAddress::Inet(address)));
        message.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        self.change(Message::NewNeighbour(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Deletes an interface, if it exists.
    pub fn delete_link(&self, name: &str) -> io::Result<()> {
        match self.change(Message::DelLink(named_link(name)), 0) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => Ok(()),
            result => result,
        }
    }

    /// Brings an interface up, and sets its MTU if one is given.
    pub fn set_up(&self, device: u32, mtu: Option<u32>) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = device;
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        message.attributes.extend(mtu.map(LinkAttribute::Mtu));
        self.change(Message::SetLink(message), 0)
    }

    /// Adds an address to an interface, unless it has it.
    pub fn add_address(&self, device: u32, address: Ipv4Net) -> io::Result<()> {
        self.change(Message::NewAddress(address_message(device, address)), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Removes an address from an interface.
    pub fn delete_address(&self, device: u32, address: Ipv4Net) -> io::Result<()> {
        self.change(Message::DelAddress(address_message(device, address)), 0)
    }

    /// Removes `address` from all interfaces that have it.
    pub fn delete_address_everywhere(&self, address: IpAddr) -> io::Result<()> {
        let attribute = AddressAttribute::Address(address);
        let mut found = self.addresses()?.into_iter().filter(|found| found.attributes.contains(&attribute));
        found.try_for_each(|found| self.change(Message::DelAddress(found), 0))
    }

    /// Makes `address` the only address of `lo` that has `label`. `None` removes them all.
    pub fn set_labeled_address(&self, label: &str, address: Option<Ipv4Addr>) -> io::Result<()> {
        let label = AddressAttribute::Label(label.to_owned());
        let mut missing = address;
        for found in self.addresses()?.into_iter().filter(|found| found.attributes.contains(&label)) {
            if address.is_some_and(|address| found.attributes.contains(&AddressAttribute::Local(address.into()))) {
                missing = None;
            } else {
                self.change(Message::DelAddress(found), 0)?;
            }
        }
        let Some(address) = missing else { return Ok(()) };
        let mut message = address_message(Self::LOOPBACK, address.into());
        message.attributes.push(label);
        self.change(Message::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Returns the IPv4 addresses of all interfaces.
    pub fn ipv4_addresses(&self) -> io::Result<Vec<Ipv4Addr>> {
        let attributes = self.addresses()?.into_iter().flat_map(|message| message.attributes);
        let local = attributes.filter_map(|attribute| match attribute {
            AddressAttribute::Local(IpAddr::V4(address)) => Some(address),
            _ => None,
        });
        Ok(local.collect())
    }

    fn addresses(&self) -> io::Result<Vec<AddressMessage>> {
        let responses = self.request(Message::GetAddress(AddressMessage::default()), NLM_F_DUMP)?;
        let addresses = responses.into_iter().filter_map(|response| match response {
            Message::NewAddress(address) => Some(address),
            _ => None,
        });
        Ok(addresses.collect())
    }

    /// Lists the routes.
    pub fn routes(&self) -> io::Result<Vec<Route>> {
        let mut message = RouteMessage::default();
        message.header.address_family = AddressFamily::Inet;
        Ok(self.request(Message::GetRoute(message), NLM_F_DUMP)?.into_iter().filter_map(Route::parse).collect())
    }

    /// Adds a route, or replaces the one with the same destination.
    pub fn add_route(&self, route: &Route) -> io::Result<()> {
        self.change(Message::NewRoute(route.message()), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Deletes a route.
    pub fn delete_route(&self, route: &Route) -> io::Result<()> {
        self.change(Message::DelRoute(route.message()), 0)
    }

    fn change(&self, message: Message, flags: u16) -> io::Result<()> {
        self.request(message, NLM_F_ACK | flags).map(drop)
    }

    /// Sends a request, and collects the responses up to its acknowledgement or the end of its dump.
    fn request(&self, message: Message, flags: u16) -> io::Result<Vec<Message>> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        let mut bytes = Vec::new();
        request.emit(&mut bytes).map_err(io::Error::other)?;
        self.0.send(&bytes, 0)?;

        let mut responses = Vec::new();
        loop {
            let (datagram, _) = self.0.recv_from_full()?;
            let mut rest = datagram.as_slice();
            while !rest.is_empty() {
                let response = NetlinkMessage::<Message>::deserialize(rest).map_err(io::Error::other)?;
                rest = rest.get(response.header.length.next_multiple_of(4) as usize..).unwrap_or_default();
                match response.payload {
                    NetlinkPayload::InnerMessage(message) => responses.push(message),
                    NetlinkPayload::Error(error) if !error.is_ack() => return Err(error.to_io()),
                    NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(responses),
                    _ => {}
                }
            }
        }
    }
}

fn named_link(name: &str) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    message
}

fn address_message(device: u32, address: Ipv4Net) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.index = device;
    message.header.prefix_len = address.prefix_len();
    message.header.scope = if address.addr().is_loopback() { AddressScope::Host } else { AddressScope::Universe };
    let address = address.addr().into();
    message.attributes.extend([AddressAttribute::Local(address), AddressAttribute::Address(address)]);
    message
}
