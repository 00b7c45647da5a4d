//! A minimal rtnetlink(7) client for sandbox networking, because guests may have no `ip`.

use std::io;
use std::net::Ipv4Addr;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

use crate::context::Context as _;

const NEW_LINK: u16 = 16;
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
const NEW_ROUTE: u16 = 24;

/// The flags `NLM_F_REQUEST` and `NLM_F_ACK`, and `NLM_F_CREATE` with `NLM_F_REPLACE`.
const REQUEST: u16 = 0x5;
const CREATE: u16 = 0x500;

const INET: u8 = 2;
/// The index of the device `lo`.
const LOOPBACK: u32 = 1;

/// Brings an interface up.
pub(crate) fn set_up(device: u32) -> io::Result<()> {
    // The fields of `ifinfomsg`: family and type, index, flags, and the flags that change.
    let link = [0, device, 1, 1].map(u32::to_ne_bytes).concat();
    request(NEW_LINK, REQUEST, &link).context("bring up a network interface")
}

/// Adds a /24 address to an interface.
pub(crate) fn add_address(device: u32, address: Ipv4Addr) -> io::Result<()> {
    request(NEW_ADDRESS, REQUEST | CREATE, &address_message(device, address, 24)).context("set an address")
}

/// Adds a default route via `gateway`.
pub(crate) fn add_default_route(gateway: Ipv4Addr) -> io::Result<()> {
    // The fields of `rtmsg`: a unicast route in the main table, set at boot. The attribute is `RTA_GATEWAY`.
    let route = [&[INET, 0, 0, 0, 254, 3, 0, 1, 0, 0, 0, 0][..], &attribute(5, gateway)].concat();
    request(NEW_ROUTE, REQUEST | CREATE, &route).context("set a route")
}

/// Routes an address range to the loopback interface.
pub fn add_loopback_route(first: Ipv4Addr, prefix: u8) -> io::Result<()> {
    // The same, with the scope of a link. The attributes are `RTA_DST` and `RTA_OIF`.
    let device = [&8_u16.to_ne_bytes()[..], &4_u16.to_ne_bytes(), &LOOPBACK.to_ne_bytes()].concat();
    let route = [&[INET, prefix, 0, 0, 254, 3, 253, 1, 0, 0, 0, 0][..], &attribute(1, first), &device].concat();
    request(NEW_ROUTE, REQUEST | CREATE, &route).context("set a route")
}

/// Keeps only `127.0.0.*` for the sandbox itself. Other loopback addresses then lead to the machine, where they are those of the
/// nodes of `icefield dev`.
pub(crate) fn share_loopback() -> io::Result<()> {
    set_up(LOOPBACK)?;
    // It is gone if this was done before.
    let _ = request(DELETE_ADDRESS, REQUEST, &address_message(LOOPBACK, Ipv4Addr::LOCALHOST, 8));
    add_address(LOOPBACK, Ipv4Addr::LOCALHOST)?;
    std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").context("route loopback addresses")
}

/// Brings the loopback interface up.
pub(crate) fn set_up_loopback() -> io::Result<()> {
    set_up(LOOPBACK)
}

fn address_message(device: u32, address: Ipv4Addr, prefix: u8) -> Vec<u8> {
    let scope = if address.is_loopback() { 254 } else { 0 };
    // The fields of `ifaddrmsg`, and the attributes `IFA_ADDRESS` and `IFA_LOCAL`.
    [&[INET, prefix, 0, scope][..], &device.to_ne_bytes(), &attribute(1, address), &attribute(2, address)].concat()
}

fn attribute(kind: u16, address: Ipv4Addr) -> Vec<u8> {
    [&8_u16.to_ne_bytes()[..], &kind.to_ne_bytes(), &address.octets()].concat()
}

fn request(kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let length = 16 + body.len() as u32;
    let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
    send(&socket, &message, SendFlags::empty())?;
    // The response is a 16-byte header followed by a negated errno.
    let mut response = [0; 20];
    recv(&socket, &mut response, RecvFlags::empty())?;
    match i32::from_ne_bytes([response[16], response[17], response[18], response[19]]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
