//! The destinations outside the cluster network that a namespace may connect to.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

use ipnet::Ipv4Net;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    /// True if it allows the internet and nothing else.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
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
