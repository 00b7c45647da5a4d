use std::borrow::Cow;
use std::fmt;
use std::net::SocketAddrV4;
use std::str::FromStr;

use icefield_spec::Host;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use url::Url;

/// The URL at which an agent listens for servers and other nodes: `https://10.0.0.11:34567`, with no path. Without TLS
/// it must be a loopback address.
///
/// Servers append their own paths, so a node cannot control the path or query of their requests (SSRF).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentUrl {
    secure: bool,
    host: Host,
    port: u16,
}

/// An error from parsing an [`AgentUrl`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid agent URL {text:?}: expected a URL like https://10.0.0.11:34567")]
pub struct InvalidAgentUrl {
    text: String,
}

impl AgentUrl {
    /// Creates the URL of an agent at this host and port; `secure` stands for TLS.
    pub const fn new(secure: bool, host: Host, port: u16) -> Self {
        Self { secure, host, port }
    }

    /// Returns true if the URL uses TLS.
    pub const fn is_secure(&self) -> bool {
        self.secure
    }

    /// Returns the host.
    pub const fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the port.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Parses the usual form, with an IPv4 address and a port. The leader needs one for each heartbeat, and [`Url`] is slow.
    fn parse_ipv4(text: &str) -> Option<Self> {
        let (scheme, address) = text.split_once("://")?;
        let port = address.parse::<SocketAddrV4>().ok()?.port();
        Some(Self { secure: has_tls(scheme)?, host: Host::new(address.split_once(':')?.0).ok()?, port })
    }

    fn parse_any(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        let is_bare = url.username().is_empty()
            && url.password().is_none()
            && matches!(url.path(), "" | "/")
            && url.query().is_none()
            && url.fragment().is_none();
        let host = Host::new(url.host_str()?).ok()?;
        is_bare.then_some(Self { secure: has_tls(url.scheme())?, host, port: url.port_or_known_default()? })
    }
}

/// Returns true for `https`, false for `http`, and `None` for other schemes.
fn has_tls(scheme: &str) -> Option<bool> {
    match scheme {
        "https" => Some(true),
        "http" => Some(false),
        _ => None,
    }
}

impl FromStr for AgentUrl {
    type Err = InvalidAgentUrl;

    fn from_str(text: &str) -> Result<Self, InvalidAgentUrl> {
        let url = Self::parse_ipv4(text).or_else(|| Self::parse_any(text));
        url.filter(|url| url.secure || url.host.ip().is_some_and(|ip| ip.is_loopback()))
            .ok_or_else(|| InvalidAgentUrl { text: text.chars().take(80).collect() })
    }
}

impl fmt::Display for AgentUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.secure { "https" } else { "http" };
        let host = &self.host;
        let port = self.port;
        match host.contains(':') {
            true => write!(f, "{scheme}://[{host}]:{port}"),
            false => write!(f, "{scheme}://{host}:{port}"),
        }
    }
}

impl Serialize for AgentUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for AgentUrl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for AgentUrl {
    fn schema_name() -> Cow<'static, str> {
        "AgentUrl".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "The URL at which an agent listens: https, a host and a port, and nothing else; http only on a loopback address.",
            "examples": ["https://10.0.0.11:34567"],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_a_host_and_a_port() {
        for (text, kept) in [
            ("https://10.0.0.11:34567", "https://10.0.0.11:34567"),
            ("https://n1.example.org:7800/", "https://n1.example.org:7800"),
            ("https://[2001:db8::1]:7800", "https://[2001:db8::1]:7800"),
            ("http://127.0.0.1:8080", "http://127.0.0.1:8080"),
            ("https://10.0.0.11", "https://10.0.0.11:443"),
        ] {
            assert_eq!(text.parse::<AgentUrl>().unwrap().to_string(), kept);
        }
    }

    #[test]
    fn has_no_path_query_or_user_and_leads_to_no_other_service() {
        for text in [
            "http://127.0.0.1:8899/x?",
            "http://10.0.0.11:80",
            "http://localhost:80",
            "https://10.0.0.11:1/v1",
            "https://10.0.0.11:1?a",
            "https://10.0.0.11:1#a",
            "https://root@10.0.0.11:1",
            "https://:secret@10.0.0.11:1",
            "ftp://10.0.0.11:1",
            "unix:/run/docker.sock",
            "10.0.0.11:1",
            "",
        ] {
            assert!(text.parse::<AgentUrl>().is_err(), "{text}");
        }
    }

    #[test]
    fn both_parsers_agree() {
        for text in ["https://10.0.0.1:443", "http://127.0.0.1:080", "https://0.0.0.0:0", "https://1.2.3.4:65535"] {
            assert_eq!(AgentUrl::parse_ipv4(text), AgentUrl::parse_any(text), "{text}");
        }
        for text in [
            "https://010.0.0.1:1",
            "https://10.1:1",
            "https://10.0.0.1:1/a",
            "https://10.0.0.1:1@b",
            "ftp://10.0.0.1:1",
        ] {
            assert_eq!(AgentUrl::parse_ipv4(text), None, "{text}");
        }
    }
}
