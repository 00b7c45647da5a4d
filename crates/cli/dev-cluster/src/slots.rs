use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use icefield_command::CommandError;
use icefield_spec::{PortRange, Revision};
use serde::{Deserialize, Serialize};

use super::layout::write_json;
use super::reserved_port::ReservedPort;
use crate::Layout;

/// The ports and addresses of a dev cluster. All nodes share this machine, so each gets a loopback address and a range of ports
/// of its own. They are saved with the data, so that replicas keep them after a restart.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Slots {
    /// The second and third byte of the nodes' addresses.
    network: [u8; 2],
    /// The ports of the servers, by name.
    servers: BTreeMap<String, u16>,
    /// The slot of each node, by name. It determines the node's address and ports.
    nodes: BTreeMap<String, u16>,
    /// The port that all nodes serve DNS on, each at its own address.
    dns: Option<u16>,
}

/// The first port for servers. Like those for nodes, these ports are below Linux's ephemeral ones.
const FIRST_SERVER_PORT: u16 = 9_000;
const SERVER_PORTS: u16 = 1_000;
/// The first port for DNS. No replicas listen on the ports from here to those for servers.
const FIRST_DNS_PORT: u16 = 8_053;
/// The number of ports that each node has for its replicas.
const PORTS_PER_NODE: u16 = 200;
/// The first port for nodes. Their ports end below Linux's ephemeral ones (32768 and up).
const FIRST_PORT: u16 = 10_000;
/// The number of nodes that fit into the range.
const SLOTS: u16 = (32_000 - FIRST_PORT) / PORTS_PER_NODE;

impl Slots {
    /// Loads earlier allocations; there are none if the file does not exist.
    pub(super) fn load(layout: &Layout) -> Result<Self, CommandError> {
        let path = layout.slots();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                CommandError::caused_by(format!("{} is corrupt", path.display()), &error)
                    .hint("start with another --data, or remove the directory to start afresh")
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::new(&layout.root().to_string_lossy())),
            Err(error) => Err(CommandError::caused_by(format!("cannot read {}", path.display()), &error)),
        }
    }

    /// Creates an empty allocation table, with a subnet derived from `seed`.
    fn new(seed: &str) -> Self {
        let digits = Revision::of(seed).to_string();
        let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap_or_default();
        // This machine's own services may listen on 127.0.x.y, so that is omitted.
        Self { network: [64 + byte(0) % 128, byte(2)], servers: BTreeMap::new(), nodes: BTreeMap::new(), dns: None }
    }

    /// Saves the port allocations in the data directory.
    pub(super) fn save(&self, layout: &Layout) -> Result<(), CommandError> {
        write_json(&layout.slots(), self)
    }

    /// Returns the port of a server and its reservation: the same port as before, or a free one.
    pub(super) fn server(&mut self, name: &str) -> Result<(u16, ReservedPort), CommandError> {
        if let Some(port) = self.servers.get(name) {
            return Ok((*port, reserve_again(*port)?));
        }
        let busy = listening_ports();
        // Each cluster starts its search at another port, so that two that start at the same time rarely collide.
        let start = u16::from_be_bytes(self.network) % (SERVER_PORTS / 3) * 3;
        let mut ports = (0..SERVER_PORTS).map(|step| FIRST_SERVER_PORT + (start + step) % SERVER_PORTS);
        let free = |port: &u16| !busy.contains(port) && !self.servers.values().any(|taken| taken == port);
        // Another cluster may have reserved a port on which nothing listens yet.
        let found = ports.find_map(|port| Some((port, free(&port).then(|| ReservedPort::take(port).ok())??)));
        let (port, reserved) = found.ok_or_else(|| CommandError::new("no free port is left for a server"))?;
        self.servers.insert(name.to_owned(), port);
        Ok((port, reserved))
    }

    /// Returns the port on which nodes serve DNS: the same as before, or a free one.
    pub(super) fn dns(&mut self) -> Result<u16, CommandError> {
        let port = match self.dns {
            Some(port) => port,
            None => {
                let busy = listening_ports();
                let free = |port: &u16| !busy.contains(port) && UdpSocket::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
                (FIRST_DNS_PORT..FIRST_SERVER_PORT)
                    .find(free)
                    .ok_or_else(|| CommandError::new("no free port is left for DNS"))?
            }
        };
        self.dns = Some(port);
        Ok(port)
    }

    /// Returns the address and the ports of a node: the same as before, or free ones.
    pub(super) fn node(&mut self, name: &str) -> Result<(Ipv4Addr, PortRange), CommandError> {
        let slot = match self.nodes.get(name) {
            Some(slot) => *slot,
            None => {
                let slot = self.free_slot()?;
                self.nodes.insert(name.to_owned(), slot);
                slot
            }
        };
        let first = FIRST_PORT + slot * PORTS_PER_NODE;
        let ports = PortRange::new(first, first + PORTS_PER_NODE - 1).unwrap_or_default();
        // 127.a.b.1 is omitted, because it looks like a gateway.
        let [a, b] = self.network;
        Ok((Ipv4Addr::new(127, a, b, u8::try_from(slot + 2).unwrap_or(u8::MAX)), ports))
    }

    /// Returns a slot that no node has and on whose ports nothing listens. Each cluster starts its search at another slot, so
    /// that two on one machine rarely collide.
    fn free_slot(&self) -> Result<u16, CommandError> {
        let taken: BTreeSet<u16> = self.nodes.values().copied().collect();
        let busy = listening_ports();
        let start = (u16::from(self.network[0]) * 7 + u16::from(self.network[1])) % SLOTS;
        let free = (0..SLOTS).map(|step| (start + step) % SLOTS).find(|slot| {
            let first = FIRST_PORT + slot * PORTS_PER_NODE;
            !taken.contains(slot) && busy.range(first..first + PORTS_PER_NODE).next().is_none()
        });
        free.ok_or_else(|| CommandError::new("no range of free ports is left for another node"))
    }
}

/// Reserves a port that the cluster had before. Waits up to two seconds for the processes of its last run to end.
fn reserve_again(port: u16) -> Result<ReservedPort, CommandError> {
    const MAX_ATTEMPTS: u32 = 100;
    const RETRY_DELAY: Duration = Duration::from_millis(20);
    let mut tries = 0;
    loop {
        match ReservedPort::take(port) {
            Ok(reserved) => return Ok(reserved),
            Err(error) if tries == MAX_ATTEMPTS => {
                return Err(CommandError::caused_by(format!("cannot reuse port {port} on 127.0.0.1"), &error)
                    .hint("stop the process that listens on it, or start with another --data"));
            }
            Err(_) => std::thread::sleep(RETRY_DELAY),
        }
        tries += 1;
    }
}

/// Returns the TCP ports on which something on this machine listens.
fn listening_ports() -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let mut ports = BTreeSet::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let text = fs::read_to_string(table).unwrap_or_default();
        for line in text.lines().skip(1) {
            let mut fields = line.split_whitespace();
            let local = fields.nth(1);
            let state = fields.nth(1);
            if let (Some((_, port)), Some(LISTEN)) = (local.and_then(|local| local.rsplit_once(':')), state)
                && let Ok(port) = u16::from_str_radix(port, 16)
            {
                ports.insert(port);
            }
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn nodes_get_distinct_stable_slots() {
        let mut slots = Slots::new("test");
        let a = slots.node("a").unwrap();
        let b = slots.node("b").unwrap();
        assert_ne!(a.0, b.0);
        assert!(a.1.last() < b.1.first() || b.1.last() < a.1.first());
        assert_eq!(slots.node("a").unwrap(), a);
    }

    #[test]
    fn slot_with_a_port_in_use_is_skipped() {
        let free = Slots::new("test").node("a").unwrap().1;
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, free.first() + 5)).unwrap();
        assert_ne!(Slots::new("test").node("a").unwrap().1, free);
    }
}
