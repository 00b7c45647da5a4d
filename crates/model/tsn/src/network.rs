//! The definition of a network.

use std::fmt;
use std::net::Ipv4Addr;

use icefield_spec::{Name, Nanos};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// A time-sensitive network. Its *stations* are the nodes of the cluster and the declared devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The settings for all flows.
    pub settings: NetworkSettings,
    /// The switches.
    pub switches: Vec<Switch>,
    /// The stations that are not cluster nodes.
    pub devices: Vec<Name>,
    /// The physical links.
    pub links: Vec<Link>,
    /// The flows. They get their VLANs and addresses in this order.
    pub flows: Vec<PeriodicFlow>,
}

/// The settings of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// The maximum offset between any two clocks, plus the variation in switch latency along a route.
    pub precision: Nanos,
    /// The maximum delay between a gate opening and the station sending.
    pub jitter: Nanos,
    /// True if each link reserves one full-size frame per period for best-effort traffic.
    pub best_effort: bool,
    /// The VLAN of the first flow.
    pub first_vlan: u16,
    /// The network from which each flow gets four addresses.
    pub subnet: Ipv4Net,
}

impl Default for NetworkSettings {
    fn default() -> Self {
        Self {
            precision: Nanos::new(1_000),
            jitter: Nanos::new(20_000),
            best_effort: true,
            first_vlan: 100,
            subnet: Ipv4Net::new_assert(Ipv4Addr::new(10, 254, 0, 0), 18),
        }
    }
}

/// A store-and-forward switch with gates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// Its name.
    pub name: Name,
    /// The port names, ordered by port number starting at 1.
    pub ports: Vec<String>,
    /// The forwarding latency, measured from the end of frame reception.
    pub latency: Nanos,
    /// The maximum number of entries that the gate list of a port can have.
    pub entries: u32,
}

/// A port of a switch, or a network interface of a station.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortName {
    /// The switch or station.
    pub owner: Name,
    /// The port or interface name.
    pub port: String,
}

impl fmt::Display for PortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.owner, self.port)
    }
}

/// A full-duplex link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The two ports that the link connects.
    pub ends: [PortName; 2],
    /// Its speed, in megabits per second.
    pub megabits: u32,
    /// The propagation delay.
    pub delay: Nanos,
    /// The number of transmit queues of a node's interface.
    pub queues: u8,
    /// The traffic shaper that enforces the schedule on a node's interface.
    pub shaper: Shaper,
    /// True if shaping is offloaded to the NIC.
    pub offload: bool,
}

impl Link {
    /// Returns the transmission time of a UDP datagram with `bytes` bytes of payload, in nanoseconds.
    pub(crate) fn transmission_time(&self, bytes: u32) -> u64 {
        let on_wire = u64::from(bytes + PeriodicFlow::FRAME_OVERHEAD_BYTES).max(84);
        (on_wire * 8_000).div_ceil(self.megabits.into())
    }
}

/// The traffic shaper that enforces the schedule on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shaper {
    /// Gates hold each frame back until its window: `taprio`.
    Gates,
    /// Programs give each frame its launch time: `etf` below `mqprio`.
    LaunchTime,
}

/// One UDP datagram in each period, with a deadline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodicFlow {
    /// Its name.
    pub name: Name,
    /// The sending station (talker).
    pub source: Name,
    /// The receiving station (listener).
    pub to: Name,
    /// The transmission period.
    pub every: Nanos,
    /// The payload size of the datagram.
    pub bytes: u32,
    /// The maximum end-to-end latency, measured from the opening of the first gate.
    pub deadline: Nanos,
}

impl PeriodicFlow {
    /// The per-datagram overhead in bytes: UDP (8), IPv4 (20) and tagged Ethernet (22) headers, preamble (8) and interframe gap (12).
    pub const FRAME_OVERHEAD_BYTES: u32 = 70;
    /// The maximum payload of one frame, in bytes.
    pub const MAX_BYTES: u32 = 1_472;
}
