//! The settings for certificates from an ACME CA, and the secrets that hold the certificates.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Gateway, Revision, SecretName, ServiceName};

/// A certificate authority that speaks ACME (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acme {
    /// The contact email of the ACME account.
    pub email: String,
    /// The URL of the CA's directory.
    pub directory: String,
    /// The challenge type.
    pub challenge: AcmeChallenge,
}

/// A way to prove control of a host name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AcmeChallenge {
    /// HTTP-01: a file on port 80.
    Http,
    /// TLS-ALPN-01: a certificate on port 443 (RFC 8737).
    TlsAlpn,
    /// DNS-01: a TXT record, which lego sets from the leader.
    Dns(DnsProvider),
}

/// A DNS provider of lego.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsProvider {
    /// The provider's code, as `lego dnshelp` lists it.
    pub provider: String,
    /// The provider's environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The environment variables whose values are secrets. Only the leader reads them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_env: BTreeMap<String, SecretName>,
    /// The DNS servers with which lego finds the zone and checks the record. Empty for the system's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resolvers: Vec<String>,
}

impl Acme {
    /// The directory of Let's Encrypt.
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
    /// The name of the secret with the ACME accounts, and the name prefix of the certificate secrets.
    pub const SECRET: &str = "icefield-acme";

    /// Returns the provider for DNS-01, if that is the challenge.
    pub const fn dns(&self) -> Option<&DnsProvider> {
        if let AcmeChallenge::Dns(provider) = &self.challenge { Some(provider) } else { None }
    }

    /// Returns the name prefix of the secrets with the certificates of `gateway`.
    pub fn secret_prefix(gateway: &ServiceName) -> String {
        format!("{}-{}-", Self::SECRET, Revision::of(gateway).short())
    }

    /// Returns the secret with the certificate of `gateway` for `host`. Both are hashed, because they can be longer than a name.
    ///
    /// # Panics
    /// Never, as long as names may have 57 bytes.
    pub fn secret_name(gateway: &ServiceName, host: &str) -> SecretName {
        let hash = Revision::of(host).to_string();
        SecretName::new(&format!("{}{hash:.32}", Self::secret_prefix(gateway))).expect("hex digits are valid in a name")
    }
}

impl Gateway {
    /// Returns the secrets with the DNS provider's credentials. Unlike [`Self::secret_names`], they never reach a node.
    pub fn dns_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.acme().and_then(Acme::dns).into_iter().flat_map(|dns| dns.secret_env.values())
    }
}
