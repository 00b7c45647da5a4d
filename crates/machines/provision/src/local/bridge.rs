use std::io;
use std::net::Ipv4Addr;
use std::process::Command;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::system::{Context as _, run};

/// The network of local VMs: the bridge `icefieldN` with subnet 10.77.N.0/24.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bridge {
    number: u8,
}

impl Bridge {
    /// The host octets available to VMs.
    pub const SLOTS: std::ops::RangeInclusive<u8> = 11..=254;

    /// Creates a bridge on a subnet that does not overlap an existing route.
    ///
    /// # Errors
    /// This process lacks `CAP_NET_ADMIN`, or all such networks are in use.
    pub fn create() -> io::Result<Self> {
        for bridge in (0..=u8::MAX).map(|number| Self { number }) {
            let network = bridge.address(0).to_string();
            let within = ip(&["route", "show", "root", &network])?;
            let around = ip(&["route", "show", "match", &network])?;
            // A route for all of 10/8, as of a VPN, leaves no other choice.
            let is_narrow = |route: &str| {
                route.split(' ').next().and_then(|to| to.parse::<Ipv4Net>().ok()).is_some_and(|to| to.prefix_len() > 16)
            };
            if within.is_empty() && !around.lines().any(is_narrow) && !exists(&bridge.name()) {
                return bridge.bring_up().map(|()| bridge);
            }
        }
        Err(io::Error::other("all subnets of 10.77.0.0/16 are in use on this host"))
    }

    /// Creates the bridge again if it is gone, as after a reboot.
    ///
    /// # Errors
    /// This process lacks `CAP_NET_ADMIN`.
    pub fn bring_up(self) -> io::Result<()> {
        let name = self.name();
        if !exists(&name) {
            // Without a fixed MAC address, a bridge inherits one from a port and changes it when that port is removed.
            ip(&["link", "add", &name, "address", &self.mac(1), "type", "bridge"])?;
        }
        ip(&["address", "replace", &self.address(1).to_string(), "dev", &name])?;
        ip(&["link", "set", &name, "up"]).map(drop)
    }

    /// Deletes the bridge.
    ///
    /// # Errors
    /// This process lacks `CAP_NET_ADMIN`.
    pub fn delete(self) -> io::Result<()> {
        delete(&self.name())
    }

    /// Returns the host's address on the bridge.
    pub const fn host(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.number, 1)
    }

    /// Returns the address of the machine in a slot.
    pub const fn address(self, slot: u8) -> Ipv4Net {
        Ipv4Net::new_assert(Ipv4Addr::new(10, 77, self.number, slot), 24)
    }

    pub(super) fn mac(self, slot: u8) -> String {
        format!("52:54:00:4d:{:02x}:{slot:02x}", self.number)
    }

    /// Creates the tap device for the VM in a slot, and returns its name.
    pub(super) fn create_tap(self, slot: u8) -> io::Result<String> {
        let port = self.port(slot);
        if !exists(&port) {
            ip(&["tuntap", "add", &port, "mode", "tap"])?;
        }
        ip(&["link", "set", &port, "master", &self.name(), "up"]).map(|_| port)
    }

    pub(super) fn delete_tap(self, slot: u8) -> io::Result<()> {
        delete(&self.port(slot))
    }

    fn name(self) -> String {
        format!("icefield{}", self.number)
    }

    fn port(self, slot: u8) -> String {
        format!("icefield{}-{slot}", self.number)
    }
}

fn exists(link: &str) -> bool {
    ip(&["link", "show", "dev", link]).is_ok()
}

fn delete(link: &str) -> io::Result<()> {
    if exists(link) { ip(&["link", "delete", link]).map(drop) } else { Ok(()) }
}

fn ip(arguments: &[&str]) -> io::Result<String> {
    run(Command::new("ip").args(arguments)).context(format_args!("run `ip {}`", arguments.join(" ")))
}
