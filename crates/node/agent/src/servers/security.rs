use std::time::Duration;

use icefield_client::{Http, HttpOptions, Keyring};
use icefield_pki::{ExpectedPeer, LocalToken};
use icefield_spec::Name;

/// The authentication mode between an agent and its servers.
#[derive(Debug, Clone)]
pub enum Security {
    /// A token, for a cluster that speaks plain HTTP and is limited to this machine.
    Plain(LocalToken),
    /// mTLS. The agent stores its certificate in its data directory and renews it.
    Tls(Keyring),
}

impl Security {
    /// Returns the keyring with the agent's certificate, if it has one.
    pub(crate) fn keyring(&self) -> Option<&Keyring> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(keyring) => Some(keyring),
        }
    }

    /// Returns an HTTP client for requests to the agent of `node`. It does not follow renewals of this node's certificate.
    pub(crate) fn node_http_client(&self, options: HttpOptions, node: &Name) -> Http {
        match self {
            Self::Plain(token) => Http::local(options, &token.of_node(node.as_str())),
            Self::Tls(keyring) => Http::new(options, Some(keyring.client_config(ExpectedPeer::Node(node.clone())))),
        }
    }

    /// Returns a further HTTP client for requests to the servers. It does not follow renewals of this node's certificate.
    pub(crate) fn separate_server_client(&self, options: HttpOptions) -> Http {
        match self {
            Self::Plain(token) => Http::local(options, token),
            Self::Tls(keyring) => Http::new(options, Some(keyring.client_config(ExpectedPeer::Server))),
        }
    }

    /// Returns the HTTP client for requests to the servers.
    pub(crate) fn server_http_client(&self) -> Http {
        match self {
            Self::Plain(token) => Http::local(HttpOptions::default(), token),
            Self::Tls(keyring) => {
                // The library counts a connection as idle from the start of its last request, even while that request lasts.
                // With its usual limit, an agent would open a second connection beside its stream of heartbeats.
                let options = HttpOptions { idle: Duration::from_secs(90), ..HttpOptions::default() };
                keyring.http(options, ExpectedPeer::Server)
            }
        }
    }
}
