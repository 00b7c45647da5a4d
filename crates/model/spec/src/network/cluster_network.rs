//! The settings and the address plan of the cluster network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{IpRange, Name};

/// The private network of a cluster. The first sixteenth of its range holds the virtual addresses of services, and the rest a /24
/// for each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterNetwork {
    /// The IPv4 range in CIDR notation, from /8 to /20.
    #[schemars(with = "String")]
    pub range: Ipv4Net,
    /// The transport between nodes.
    pub routing: Routing,
    /// The MTU of replicas and of the tunnel, in bytes. By default each node derives it from its uplink.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
}

/// The transport between the nodes of a cluster network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Routing {
    /// A WireGuard tunnel.
    #[default]
    Wireguard,
    /// Unencrypted routes within one LAN. Nodes behind NAT and rootless nodes still use WireGuard.
    Direct,
}

/// The names of a service, and the behaviour of its virtual address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServiceDns {
    /// Further DNS names of the service.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// True if its names resolve to the replicas instead of a virtual address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub headless: bool,
    /// True if replicas that are not ready get traffic while no other is ready. A headless service always lists them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub route_unready: bool,
    /// The ports of the virtual address that lead to a named port with another number.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", with = "as_pairs")]
    #[schemars(with = "Vec<(u16, Name)>")]
    pub virtual_ports: BTreeMap<u16, Name>,
}

/// Serde cannot read numeric keys inside the internally tagged enums that carry a spec.
mod as_pairs {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{BTreeMap, Name};

    pub(super) fn serialize<S: Serializer>(ports: &BTreeMap<u16, Name>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(ports)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<u16, Name>, D::Error> {
        Vec::deserialize(deserializer).map(BTreeMap::from_iter)
    }
}

impl ServiceDns {
    /// The maximum number of aliases, and of virtual ports.
    pub const MAX_ENTRIES: usize = 64;

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for ClusterNetwork {
    /// The range avoids the defaults of Docker, Podman, Kubernetes, k3s, Tailscale and the large clouds.
    fn default() -> Self {
        Self { range: Ipv4Net::new_assert(Ipv4Addr::new(10, 64, 0, 0), 12), routing: Routing::default(), mtu: None }
    }
}

impl ClusterNetwork {
    /// The UDP port of WireGuard on each node.
    pub const WIREGUARD_PORT: u16 = 7705;
    /// The TCP ports at which the relay node forwards to agents behind NAT. They are above Linux's ephemeral ports.
    pub const RELAY_PORTS: RangeInclusive<u16> = 61_000..=65_535;
    /// The last octets of the replicas' addresses. The node itself has 1.
    pub const REPLICA_OCTETS: RangeInclusive<u8> = 2..=254;
    /// The valid prefix lengths of [`Self::range`].
    pub const PREFIX_LENGTHS: RangeInclusive<u8> = 8..=20;
    /// The valid values of [`Self::mtu`].
    pub const MTUS: RangeInclusive<u16> = 576..=9_000;

    /// Removes this network from those of `ranges` that are wider than it. A range within it stays.
    pub(crate) fn exclude_from(&self, ranges: &mut Vec<IpRange>) {
        let own = IpRange::from(self.range.trunc());
        let split = |range: &IpRange| {
            if range.prefix_len() >= own.prefix_len() || !range.contains(&own) {
                return vec![*range];
            }
            // The rest consists of the other half of each network on the way up from this one.
            let nested = std::iter::successors(Some(own), IpRange::supernet);
            let nested = nested.take_while(|inner| inner.prefix_len() > range.prefix_len());
            let other_half =
                |inner: IpRange| inner.supernet()?.subnets(inner.prefix_len()).ok()?.find(|half| *half != inner);
            nested.filter_map(other_half).collect()
        };
        *ranges = ranges.iter().flat_map(split).collect();
    }

    fn blocks(&self) -> u32 {
        1 << 24_u8.saturating_sub(self.range.prefix_len())
    }

    /// Returns the number of nodes that the range has subnets for.
    pub fn subnet_count(&self) -> u32 {
        self.blocks() - self.blocks() / 16
    }

    /// Returns the node subnet with this index, as the node's own address with its prefix length: `10.65.0.1/24`. `None` if the
    /// range is too small.
    pub fn subnet(&self, index: u32) -> Option<Ipv4Net> {
        (index < self.subnet_count()).then(|| Ipv4Net::new_assert(self.address(self.blocks() / 16 + index, 1), 24))
    }

    /// Returns the number of virtual addresses. None ends in 0 or 255, which some programs reject.
    pub fn virtual_address_count(&self) -> u32 {
        self.blocks() / 16 * 254
    }

    /// Returns the virtual address with an index below [`Self::virtual_address_count`].
    pub fn virtual_address(&self, index: u32) -> Ipv4Addr {
        self.address(index / 254, index % 254 + 1)
    }

    fn address(&self, block: u32, octet: u32) -> Ipv4Addr {
        (self.range.network().to_bits() | block << 8 | octet).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_addresses_and_subnets_fill_the_range_without_overlap() {
        let network = ClusterNetwork::default();
        assert_eq!(network.virtual_address(0).to_string(), "10.64.0.1");
        assert_eq!(network.virtual_address(network.virtual_address_count() - 1).to_string(), "10.64.255.254");
        assert_eq!(network.subnet(0).unwrap().to_string(), "10.65.0.1/24");
        assert_eq!(network.subnet(3_839).unwrap().to_string(), "10.79.255.1/24");
        assert_eq!(network.subnet(3_840), None);
    }
}
