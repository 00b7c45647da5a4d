use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

/// The IPv4 networks of cloud metadata services, which expose instance credentials: link-local, Alibaba's and Azure's.
pub const CLOUD_METADATA_NETWORKS: [&str; 3] = ["169.254.0.0/16", "100.100.100.200", "168.63.129.16"];

/// Returns true if `address` may be reachable from the internet: it is not loopback, link-local, private (RFC 1918, RFC 4193) or
/// shared (RFC 6598).
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            let is_shared = v4.octets()[0] == 100 && (64..128).contains(&v4.octets()[1]);
            !(v4.is_loopback() || v4.is_link_local() || v4.is_private() || is_shared)
        }
        IpAddr::V6(v6) => !(v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unique_local()),
    }
}

/// The address of a machine: an IP address or a host name (RFC 1123, plus `_`, which some networks use).
///
/// The address is written into other machines' configuration files, host lists and URLs. So it contains no port, scheme or whitespace. IP
/// addresses are kept in their canonical form, IPv6 without brackets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct Host(String);

/// An error parsing a [`Host`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid host {text:?}: {reason}")]
pub struct InvalidHost {
    text: String,
    reason: &'static str,
}

impl Host {
    /// The longest host name, in bytes.
    pub const MAX_LEN: usize = 253;

    /// Reads an address. An IPv6 address may be in brackets.
    ///
    /// # Errors
    /// Fails if `text` is neither a host name nor the IP address of a single machine.
    pub fn new(text: &str) -> Result<Self, InvalidHost> {
        let fail = |reason| Err(InvalidHost { text: text.chars().take(80).collect(), reason });
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(ip) = bare.unwrap_or(text).parse::<IpAddr>() {
            return match ip {
                _ if ip.is_unspecified() || ip.is_multicast() => fail("not a unicast address"),
                IpAddr::V4(_) if bare.is_some() => fail("brackets are only allowed around IPv6 addresses"),
                _ => Ok(Self(ip.to_string())),
            };
        }
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        if text.len() > Self::MAX_LEN || !text.split('.').all(is_label) {
            return fail("expected an IP address or a host name, without a port");
        }
        // Resolvers read "10.1" and "0x7f000001" as IPv4 addresses, although they look like host names.
        let last = text.rsplit('.').next().unwrap_or(text);
        let is_number =
            |digits: &str, hex| digits.bytes().all(|b| b.is_ascii_digit() || (hex && b.is_ascii_hexdigit()));
        match last.strip_prefix("0x").or_else(|| last.strip_prefix("0X")) {
            Some(digits) if is_number(digits, true) => fail("the last label of a host name cannot be a number"),
            None if is_number(last, false) => fail("the last label of a host name cannot be a number"),
            _ => Ok(Self(text.to_owned())),
        }
    }

    /// Returns the address as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the IP address, or `None` if this is a host name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }
}

impl Deref for Host {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<IpAddr> for Host {
    fn from(ip: IpAddr) -> Self {
        Self(ip.to_string())
    }
}

impl FromStr for Host {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        Self::new(text)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl<'de> Deserialize<'de> for Host {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        Self::new(&text).map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for Host {
    fn schema_name() -> Cow<'static, str> {
        "Host".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "The address of a machine: an IP address or a host name, without a port.",
            "maxLength": Host::MAX_LEN,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_addresses_that_the_internet_routes_are_public() {
        let is_public = |text: &str| is_public(text.parse().unwrap());
        assert!(["203.0.113.9", "100.128.0.1", "2001:db8::1"].into_iter().all(is_public));
        let private = ["10.0.0.1", "127.0.0.2", "100.64.0.1", "169.254.1.1", "fd00::1", "::1", "::ffff:192.168.0.1"];
        assert!(!private.into_iter().any(is_public));
    }

    #[test]
    fn reads_addresses_and_host_names() {
        for (text, kept) in [
            ("10.0.0.11", "10.0.0.11"),
            ("127.77.0.3", "127.77.0.3"),
            ("2001:DB8::0001", "2001:db8::1"),
            ("[::1]", "::1"),
            ("db1.example.org", "db1.example.org"),
            ("metal_1", "metal_1"),
            ("10.0.0.11.nip.io", "10.0.0.11.nip.io"),
            ("0xide", "0xide"),
        ] {
            assert_eq!(Host::new(text).unwrap().as_str(), kept);
        }
    }

    #[test]
    fn rejects_invalid_and_non_unicast_addresses() {
        let attack = "127.0.2.66;\n}\nload_module /tmp/evil.so;\n#";
        let long = "a.".repeat(127) + "aa";
        for text in [
            "",
            " ",
            attack,
            "10.0.0.1:80",
            "https://a",
            "a/b",
            "a b",
            "a..b",
            ".a",
            "a.",
            "-a",
            "a-",
            "ä",
            "0.0.0.0",
            "::",
            "224.0.0.1",
            "ff02::1",
            "fe80::1%eth0",
            "[10.0.0.1]",
            "[a]",
            "10.1",
            "999.1.1.1",
            "0",
            "0x7f000001",
            &long,
        ] {
            assert!(Host::new(text).is_err(), "{text:?}");
            assert!(serde_json::from_value::<Host>(text.into()).is_err(), "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn holds_nothing_that_has_a_meaning_elsewhere(text in "\\PC{0,20}|[a-z0-9.:\\-\\[\\]]{0,20}") {
            if let Ok(host) = Host::new(&text) {
                prop_assert!(host.bytes().all(|b| b.is_ascii_alphanumeric() || b".:-_".contains(&b)), "{host}");
                prop_assert_eq!(Host::new(&host), Ok(host.clone()));
            }
        }
    }
}
