//! The attachment of a microVM to a bridge of its host.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of a Linux bridge on a node, such as `br0`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
pub struct BridgeName(String);

/// An error parsing a [`BridgeName`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a bridge name starts with a letter, and has at most 15 letters, digits, '-', '_' and '.'")]
pub struct InvalidBridgeName;

impl BridgeName {
    /// Returns the name of the network interface.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for BridgeName {
    type Err = InvalidBridgeName;

    fn from_str(text: &str) -> Result<Self, InvalidBridgeName> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if text.len() > 15 || !text.starts_with(|c: char| c.is_ascii_alphabetic()) || !text.chars().all(is_allowed) {
            return Err(InvalidBridgeName);
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for BridgeName {
    type Error = InvalidBridgeName;

    fn try_from(text: String) -> Result<Self, InvalidBridgeName> {
        text.parse()
    }
}

impl fmt::Display for BridgeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A unicast Ethernet address, such as `02:00:00:12:34:56`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct MacAddress([u8; 6]);

/// An error parsing a [`MacAddress`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a unicast MAC address, such as \"02:00:00:12:34:56\"")]
pub struct InvalidMacAddress;

impl MacAddress {
    /// Returns the locally administered address that ends with these bytes.
    pub const fn local([a, b, c, d, e]: [u8; 5]) -> Self {
        Self([0x02, a, b, c, d, e])
    }

    /// Returns the address `count` places after this one. The vendor prefix stays the same.
    #[must_use]
    pub const fn offset(self, count: u32) -> Self {
        let [a, b, c, d, e, f] = self.0;
        let [_, d, e, f] = u32::from_be_bytes([0, d, e, f]).wrapping_add(count).to_be_bytes();
        Self([a, b, c, d, e, f])
    }
}

impl FromStr for MacAddress {
    type Err = InvalidMacAddress;

    fn from_str(text: &str) -> Result<Self, InvalidMacAddress> {
        let mut octets = Vec::new();
        for part in text.split(':') {
            if part.len() != 2 || part.starts_with('+') {
                return Err(InvalidMacAddress);
            }
            octets.push(u8::from_str_radix(part, 16).map_err(|_| InvalidMacAddress)?);
        }
        let octets: [u8; 6] = octets.try_into().map_err(|_| InvalidMacAddress)?;
        let is_multicast = octets[0] & 1 == 1;
        if is_multicast || octets == [0; 6] {
            return Err(InvalidMacAddress);
        }
        Ok(Self(octets))
    }
}

impl TryFrom<String> for MacAddress {
    type Error = InvalidMacAddress;

    fn try_from(text: String) -> Result<Self, InvalidMacAddress> {
        text.parse()
    }
}

impl From<MacAddress> for String {
    fn from(address: MacAddress) -> Self {
        address.to_string()
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.map(|octet| format!("{octet:02x}")).join(":"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unicast_addresses_parse() {
        let address: MacAddress = "52:54:00:AB:00:ff".parse().unwrap();
        assert_eq!(address.offset(1).to_string(), "52:54:00:ab:01:00");
        for text in ["", "52:54:00:ab:00", "52:54:00:ab:00:+f", "01:00:5e:00:00:01", "00:00:00:00:00:00"] {
            assert_eq!(text.parse::<MacAddress>(), Err(InvalidMacAddress), "{text}");
        }
    }

    #[test]
    fn a_bridge_name_is_neither_a_path_nor_an_option() {
        assert!("vmbr0.10".parse::<BridgeName>().is_ok());
        for text in ["", "..", "a/b", "-x", "a b", "a234567890123456"] {
            assert_eq!(text.parse::<BridgeName>(), Err(InvalidBridgeName), "{text}");
        }
    }
}
