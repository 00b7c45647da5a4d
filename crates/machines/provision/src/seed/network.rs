use std::fmt::{self, Write as _};
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::{IpAdd as _, IpNet};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A machine's static network configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The interface that has the address.
    pub interface: Interface,
    /// The address in CIDR notation.
    pub address: IpNet,
    /// The default gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// The DNS resolvers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<IpAddr>,
}

/// The name of a network interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Interface(String);

/// An invalid network interface name.
#[derive(Debug, thiserror::Error)]
#[error("an interface name must be 1 to 15 letters, digits, '.', '_' or '-'")]
pub struct InvalidInterface;

impl FromStr for Interface {
    type Err = InvalidInterface;

    fn from_str(name: &str) -> Result<Self, InvalidInterface> {
        let is_name =
            (1..16).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        is_name.then(|| Self(name.to_owned())).ok_or(InvalidInterface)
    }
}

impl TryFrom<String> for Interface {
    type Error = InvalidInterface;

    fn try_from(name: String) -> Result<Self, InvalidInterface> {
        name.parse()
    }
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Network {
    /// Returns a copy with the address incremented by `steps`; `None` if the result is outside the subnet, or is the network, broadcast or
    /// gateway address.
    pub fn with_address_offset(&self, steps: u32) -> Option<Self> {
        let address = match self.address.addr() {
            IpAddr::V4(first) => IpAddr::from(first.saturating_add(steps)),
            IpAddr::V6(first) => IpAddr::from(first.saturating_add(u128::from(steps))),
        };
        // Networks of one or two addresses reserve none.
        let is_reserved = self.address.prefix_len() + 1 < self.address.max_prefix_len()
            && [self.address.network(), self.address.broadcast()].contains(&address);
        let is_usable = self.address.contains(&address) && !is_reserved && self.gateway != Some(address);
        let address = IpNet::new(address, self.address.prefix_len()).ok()?;
        if !is_usable {
            return None;
        }
        Some(Self { address, ..self.clone() })
    }

    /// Returns the settings in version 1 of cloud-init's format, which all its versions and renderers read alike.
    pub(super) fn for_cloud_init(&self) -> Value {
        let kind = if self.address.addr().is_ipv4() { "static" } else { "static6" };
        let mut subnet = json!({"type": kind, "address": self.address, "dns_nameservers": self.dns});
        if let Some(gateway) = self.gateway {
            subnet["gateway"] = json!(gateway);
        }
        json!({"version": 1, "config": [{"type": "physical", "name": self.interface, "subnets": [subnet]}]})
    }

    /// Renders a systemd-networkd `.network` file.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only a booting machine uses it"))]
    pub(crate) fn for_networkd(&self) -> String {
        let mut text = format!("[Match]\nName={}\n\n[Network]\nAddress={}\n", self.interface, self.address);
        for resolver in &self.dns {
            let _ = writeln!(text, "DNS={resolver}");
        }
        if let Some(gateway) = self.gateway {
            let _ = write!(text, "\n[Route]\nGateway={gateway}\nGatewayOnLink=yes\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_count_up_within_their_network() {
        let with_address_offset = |first: &str, steps| {
            let interface = "eth0".parse().unwrap();
            let gateway = "10.0.0.20".parse().ok();
            let network = Network { interface, address: first.parse().unwrap(), gateway, dns: Vec::new() };
            network.with_address_offset(steps).map(|network| network.address.to_string())
        };
        assert_eq!(with_address_offset("10.0.0.10/16", 300).as_deref(), Some("10.0.1.54/16"));
        assert_eq!(with_address_offset("fd00::1/64", 16).as_deref(), Some("fd00::11/64"));
        assert_eq!(with_address_offset("10.0.0.10/32", 0).as_deref(), Some("10.0.0.10/32"));
        for steps in [10, 245, 246, u32::MAX] {
            assert_eq!(with_address_offset("10.0.0.10/24", steps), None, "{steps}");
        }
    }
}
