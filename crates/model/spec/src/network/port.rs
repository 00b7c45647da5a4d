use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A port that a service listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Port {
    /// A port that the cluster picks from the node's range. Every replica has its own.
    Dynamic,
    /// A fixed port number, for TCP and UDP. A node can run at most one replica with it.
    Fixed(u16),
    /// A fixed TCP-only port. The same UDP port stays available.
    Tcp(u16),
    /// A fixed UDP-only port. The same TCP port stays available.
    Udp(u16),
}

/// A port number with the protocols for which a replica takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortClaim {
    /// The port number.
    pub number: u16,
    /// The protocols claimed: TCP, UDP or both.
    pub protocols: Protocols,
}

/// The protocols for which a replica takes a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Protocols {
    /// TCP and UDP.
    Both,
    /// TCP alone.
    Tcp,
    /// UDP alone.
    Udp,
}

/// The protocol that a TCP port number suggests. The most likely to serve a website sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortKind {
    /// Port 80.
    Standard,
    /// A usual port of web servers.
    Web,
    /// A number that says nothing.
    Unknown,
    /// The port of TLS, a debugger, a data store or another protocol.
    Other,
}

impl PortKind {
    /// Classifies a port by IANA's registry and the defaults of popular servers.
    pub const fn of(number: u16) -> Self {
        match number {
            80 => Self::Standard,
            3000 | 5601 | 8000 | 8080 => Self::Web,
            0..80
            | 110
            | 143
            | 389
            | 443
            | 445
            | 465
            | 587
            | 636
            | 993
            | 995
            | 1025
            | 1433
            | 1521
            | 1883
            | 2222
            | 2375
            | 2379
            | 3306
            | 4222
            | 5005
            | 5044
            | 5432
            | 5672
            | 6379
            | 8443
            | 9042
            | 9092
            | 9200
            | 9229
            | 9230
            | 9300
            | 9443
            | 9600
            | 11211
            | 25565
            | 27017 => Self::Other,
            _ => Self::Unknown,
        }
    }
}

impl Port {
    /// Returns the declared port number, or `None` for a dynamic port.
    pub const fn number(self) -> Option<u16> {
        match self {
            Self::Dynamic => None,
            Self::Fixed(number) | Self::Tcp(number) | Self::Udp(number) => Some(number),
        }
    }

    /// Returns the claim for this port when it is assigned `number`.
    pub const fn claim(self, number: u16) -> PortClaim {
        let protocols = match self {
            Self::Dynamic | Self::Fixed(_) => Protocols::Both,
            Self::Tcp(_) => Protocols::Tcp,
            Self::Udp(_) => Protocols::Udp,
        };
        PortClaim { number, protocols }
    }

    /// Returns the claim for a fixed port; `None` for a dynamic one.
    pub fn fixed_claim(self) -> Option<PortClaim> {
        self.number().map(|number| self.claim(number))
    }
}

impl PortClaim {
    /// Creates the claim to a port for both protocols.
    pub const fn both(number: u16) -> Self {
        Self { number, protocols: Protocols::Both }
    }

    /// True if two replicas with these claims cannot share a node.
    pub const fn clashes(self, other: Self) -> bool {
        let are_apart = matches!(
            (self.protocols, other.protocols),
            (Protocols::Tcp, Protocols::Udp) | (Protocols::Udp, Protocols::Tcp)
        );
        self.number == other.number && !are_apart
    }
}

/// Formats the claim like `53`, `53/tcp` or `53/udp`.
impl fmt::Display for PortClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocols {
            Protocols::Both => "",
            Protocols::Tcp => "/tcp",
            Protocols::Udp => "/udp",
        };
        write!(f, "{}{protocol}", self.number)
    }
}

/// The range of a node's ports that dynamic ports are allocated from, including both ends: `"20000-31999"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortRange {
    first: u16,
    last: u16,
}

/// An error parsing a [`PortRange`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid port range {0:?}: expected one like \"20000-31999\"")]
pub struct InvalidPortRange(String);

impl PortRange {
    /// Creates the range from `first` to `last`, including both. Returns `None` if it is empty or contains port 0.
    pub const fn new(first: u16, last: u16) -> Option<Self> {
        if first == 0 || first > last { None } else { Some(Self { first, last }) }
    }

    /// Returns the lowest port.
    pub const fn first(self) -> u16 {
        self.first
    }

    /// Returns the highest port.
    pub const fn last(self) -> u16 {
        self.last
    }

    /// Returns the number of ports in the range.
    pub const fn count(self) -> u32 {
        self.last as u32 - self.first as u32 + 1
    }

    /// True if `port` is in the range.
    pub const fn contains(self, port: u16) -> bool {
        self.first <= port && port <= self.last
    }
}

impl Default for PortRange {
    /// Returns a range below Linux's ephemeral ports (32768 and up), so that no outgoing connection takes one of its ports.
    fn default() -> Self {
        Self { first: 20_000, last: 31_999 }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for PortRange {
    type Err = InvalidPortRange;

    fn from_str(text: &str) -> Result<Self, InvalidPortRange> {
        let range = text
            .split_once('-')
            .and_then(|(first, last)| Self::new(first.trim().parse().ok()?, last.trim().parse().ok()?));
        range.ok_or_else(|| InvalidPortRange(text.chars().take(40).collect()))
    }
}

impl Serialize for PortRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PortRange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<'de, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for PortRange {
    fn schema_name() -> Cow<'static, str> {
        "PortRange".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "pattern": "^[0-9]+-[0-9]+$",
            "description": "An inclusive port range: \"20000-31999\".",
        })
    }
}
