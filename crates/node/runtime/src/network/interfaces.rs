//! The interfaces and routes of a replica. All functions act on the network namespace of the calling thread.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;

use icefield_datapath::{Netlink, Route, replica_interface};
use ipnet::Ipv4Net;

use super::{Attachment, namespace, slirp};
use crate::context::Context as _;

/// The replica's end of its veth.
pub(crate) const VETH: &str = "eth0";
/// The MAC address of the node's end. udev would replace a random one, and a bridge adopts the lowest one of its ports.
const NODE_MAC: [u8; 6] = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

/// Connects the network namespace `replica` to its node, and moves the calling thread into it from the host's. The caller assigns the
/// address, and in user mode the default route.
pub(crate) fn attach(attachment: &Attachment, replica: &File, is_node_on_loopback: bool) -> io::Result<Netlink> {
    attachment.join_network_namespace()?;
    let node = Netlink::open()?;
    let outer = add_veth(&node, &replica_interface(attachment.address), replica)?;
    node.add_address(outer, attachment.gateway.into())?;
    node.set_up(outer, Some(attachment.mtu))?;
    node.add_route(&Route::on_link(attachment.address.into(), outer))?;

    let netlink = enter(replica)?;
    if is_node_on_loopback {
        share_loopback(&netlink)?;
    }
    let inner = index(&netlink, VETH)?;
    netlink.set_up(inner, Some(attachment.mtu))?;
    // The namespace of a VM has no address from which the node would accept an ARP request.
    netlink.add_neighbour(inner, attachment.gateway, NODE_MAC)?;
    let destination = if attachment.is_user_mode() { attachment.range } else { Ipv4Net::default() };
    add_gateway(&netlink, inner, attachment.gateway, destination)?;
    Ok(netlink)
}

/// Creates the veth `name`, whose other end is [`VETH`] in the namespace `replica`. Returns its index.
pub(crate) fn add_veth(netlink: &Netlink, name: &str, replica: &File) -> io::Result<u32> {
    // The kernel deletes the veth of the previous run some time after its last process has exited.
    netlink.delete_link(name)?;
    netlink.add_veth(name, NODE_MAC, VETH, replica.as_fd()).context(format_args!("create the veth {name}"))?;
    disable_ipv6(name)?;
    index(netlink, name)
}

/// Moves the calling thread into a new network namespace of a replica, and brings up its loopback interface.
pub(crate) fn enter(replica: &File) -> io::Result<Netlink> {
    namespace::enter(replica)?;
    ["default", VETH].into_iter().try_for_each(disable_ipv6)?;
    let netlink = Netlink::open()?;
    netlink.set_up(Netlink::LOOPBACK, None)?;
    Ok(netlink)
}

/// Adds the default route through a running slirp4netns. Its interface needs no address, so programs see only the replica's own.
pub(crate) fn route_through_slirp() -> io::Result<()> {
    let netlink = Netlink::open()?;
    let device = index(&netlink, slirp::INTERFACE)?;
    netlink.set_up(device, Some(slirp::MTU))?;
    add_gateway(&netlink, device, slirp::GATEWAY, Ipv4Net::default())
}

/// Routes `destination` through `gateway`, which is on the link `device`.
pub(crate) fn add_gateway(netlink: &Netlink, device: u32, gateway: Ipv4Addr, destination: Ipv4Net) -> io::Result<()> {
    netlink.add_route(&Route::on_link(gateway.into(), device))?;
    netlink.add_route(&Route::via(destination, gateway))
}

/// Keeps only `127.0.0.*` for the namespace itself. Other loopback addresses then lead to the machine, where they are those of the
/// nodes of `icefield dev`.
pub(crate) fn share_loopback(netlink: &Netlink) -> io::Result<()> {
    netlink.set_up(Netlink::LOOPBACK, None)?;
    // It is gone if this was done before.
    let _ = netlink.delete_address(Netlink::LOOPBACK, Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8));
    netlink.add_address(Netlink::LOOPBACK, Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 24))?;
    set_ipv4_option("conf/all/route_localnet", "1")
}

/// Forwards packets between the interfaces of this namespace, and responds to ARP for the addresses behind the others.
pub(crate) fn forward_transparently(guest: &str, has_slirp: bool) -> io::Result<()> {
    for option in ["forwarding", "proxy_arp", "route_localnet"] {
        set_ipv4_option(&format!("conf/all/{option}"), "1")?;
    }
    for interface in [VETH, guest].into_iter().chain(has_slirp.then_some(slirp::INTERFACE)) {
        set_ipv4_option(&format!("conf/{interface}/forwarding"), "1")?;
        // By default, the kernel delays these responses by up to 800 ms.
        set_ipv4_option(&format!("neigh/{interface}/proxy_delay"), "0")?;
    }
    Ok(())
}

/// Returns the index of an interface that must exist.
pub(crate) fn index(netlink: &Netlink, name: &str) -> io::Result<u32> {
    let link = netlink.link(name)?.ok_or_else(|| io::Error::other(format!("there is no network interface {name}")))?;
    Ok(link.index)
}

/// Disables IPv6 on an interface, or with `default` on future ones. A link-local address would bypass the network policy.
pub(super) fn disable_ipv6(interface: &str) -> io::Result<()> {
    match fs::write(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6"), "1") {
        // The kernel may have no IPv6 at all.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        written => written.context(format_args!("disable IPv6 on {interface}")),
    }
}

fn set_ipv4_option(name: &str, value: &str) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/{name}"), value).context(format_args!("set net/ipv4/{name}"))
}
