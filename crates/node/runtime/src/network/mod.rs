//! The network inside containers and virtual machines.

pub mod netlink;
pub(crate) mod resolver;

use std::net::Ipv4Addr;

/// The guest, gateway and DNS addresses in a slirp4netns or QEMU user-mode network.
pub(crate) const GUEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 100);
pub(crate) const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);
pub(crate) const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 3);
