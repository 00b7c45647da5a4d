//! The destinations outside the cluster network that a namespace may connect to.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{CLOUD_METADATA_NETWORKS, Spec};

/// The egress policy of a namespace: all that no rule allows is denied. The default allows the internet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Egress(#[schemars(with = "BTreeSet<String>")] pub BTreeSet<EgressRule>);

/// An allowed destination, written as `DESTINATION` or `DESTINATION:PORT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EgressRule {
    /// The addresses.
    pub destination: EgressDestination,
    /// The TCP and UDP port; `None` for all ports and protocols.
    pub port: Option<NonZeroU16>,
}

/// The addresses of an [`EgressRule`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EgressDestination {
    /// `internet`: all public addresses but those of nodes.
    Internet,
    /// `nodes`: the daemons of all nodes.
    Nodes,
    /// An IPv4 address or network. It includes a node only if it is that node's address alone.
    Network(Ipv4Net),
}

/// The error for a text that is no [`EgressRule`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid egress rule {0:?}: expected \"internet\", \"nodes\", or an IPv4 address or network, with an optional :PORT"
)]
pub struct InvalidEgressRule(String);

impl Egress {
    /// The IPv4 networks that are not the internet: the special-purpose ones of RFC 6890 that a LAN or a cloud may use, and multicast.
    pub const PRIVATE_NETWORKS: [&str; 10] = [
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "224.0.0.0/3",
    ];

    /// True if a server may connect to `destination` on behalf of the namespace. `is_node` says that the address is that of a machine of
    /// the cluster. No rule allows the server's loopback addresses, or a cloud's metadata service.
    pub fn allows(&self, destination: SocketAddr, is_node: bool) -> bool {
        let address = destination.ip();
        let is_in = |networks: &[&str]| {
            networks.iter().any(|text| {
                text.parse::<IpNet>().is_ok_and(|network| network.contains(&address)) || text.parse() == Ok(address)
            })
        };
        if address.is_loopback() || address.is_unspecified() || is_in(&CLOUD_METADATA_NETWORKS) {
            return false;
        }
        // That leaves out the IPv6 prefixes that embed an IPv4 address.
        let is_public = if address.is_ipv4() {
            !is_in(&Self::PRIVATE_NETWORKS)
        } else {
            is_in(&["2000::/3"]) && !is_in(&["2002::/16"])
        };
        let mut rules = self.0.iter().filter(|rule| rule.port.is_none_or(|port| port.get() == destination.port()));
        rules.any(|rule| match rule.destination {
            EgressDestination::Internet => is_public && !is_node,
            EgressDestination::Nodes => is_node,
            EgressDestination::Network(network) => {
                IpNet::V4(network).contains(&address) && (!is_node || network.prefix_len() == 32)
            }
        })
    }

    /// True if it allows the internet and nothing else.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Spec {
    /// Returns the egress policy of `namespace`. An environment that does not exist at the moment has that of its `team`.
    pub fn egress_of(&self, namespace: &str, team: &str) -> Egress {
        self.quota_of(namespace, team).map(|quota| quota.egress.clone()).unwrap_or_default()
    }
}

impl Default for Egress {
    fn default() -> Self {
        Self([EgressRule { destination: EgressDestination::Internet, port: None }].into())
    }
}

impl FromStr for EgressRule {
    type Err = InvalidEgressRule;

    fn from_str(text: &str) -> Result<Self, InvalidEgressRule> {
        let invalid = || InvalidEgressRule(text.chars().take(80).collect());
        let (addresses, port) = match text.split_once(':') {
            Some((addresses, port)) => (addresses, Some(port.parse().map_err(|_| invalid())?)),
            None => (text, None),
        };
        let destination = match addresses {
            "internet" => EgressDestination::Internet,
            "nodes" => EgressDestination::Nodes,
            _ if let Ok(address) = addresses.parse::<Ipv4Addr>() => EgressDestination::Network(address.into()),
            _ => EgressDestination::Network(addresses.parse::<Ipv4Net>().map_err(|_| invalid())?.trunc()),
        };
        Ok(Self { destination, port })
    }
}

impl fmt::Display for EgressRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.destination {
            EgressDestination::Internet => f.write_str("internet")?,
            EgressDestination::Nodes => f.write_str("nodes")?,
            EgressDestination::Network(network) if network.prefix_len() == 32 => write!(f, "{}", network.addr())?,
            EgressDestination::Network(network) => write!(f, "{network}")?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl TryFrom<String> for EgressRule {
    type Error = InvalidEgressRule;

    fn try_from(text: String) -> Result<Self, InvalidEgressRule> {
        text.parse()
    }
}

impl From<EgressRule> for String {
    fn from(rule: EgressRule) -> Self {
        rule.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_connects_only_where_a_rule_allows() {
        let allows = |rules: &str, destination: &str, is_node| {
            let egress = Egress(rules.split(' ').map(|rule| rule.parse().unwrap()).collect());
            egress.allows(destination.parse().unwrap(), is_node)
        };
        assert!(allows("internet", "52.216.0.1:443", false) && allows("internet", "[2a01:4f8::1]:443", false));
        for address in ["10.0.0.1", "224.0.0.1", "[fd00:ec2::254]", "[64:ff9b::a00:1]", "[2002:a00:1::]"] {
            assert!(!allows("internet", &format!("{address}:443"), false), "{address}");
        }
        assert!(allows("10.0.0.0/8:22", "10.0.0.1:22", false) && !allows("10.0.0.0/8:22", "10.0.0.1:23", false));
        assert!(!allows("internet 0.0.0.0/0", "52.216.0.1:22", true));
        assert!(allows("nodes", "10.0.0.1:22", true) && allows("10.0.0.1", "10.0.0.1:22", true));
        for address in ["0.0.0.0", "127.0.0.1", "169.254.169.254", "168.63.129.16", "[::]", "[::1]"] {
            assert!(!allows("nodes", &format!("{address}:80"), true), "{address}");
        }
    }

    #[test]
    fn rules_are_read_as_they_are_written() {
        for text in ["internet", "internet:443", "nodes", "nodes:5432", "10.0.0.5:5432", "192.168.0.0/16", "0.0.0.0/0"]
        {
            assert_eq!(text.parse::<EgressRule>().unwrap().to_string(), text);
        }
        assert_eq!("10.1.2.3/8".parse::<EgressRule>().unwrap().to_string(), "10.0.0.0/8");
        for text in
            ["", "db.example.com", "nodes:", "nodes:0", "nodes:65536", "fd00::1", "10.0.0.0/33", "10.0.0.1 accept"]
        {
            assert!(text.parse::<EgressRule>().is_err(), "{text:?}");
        }
    }
}
