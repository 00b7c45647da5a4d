//! The data that the servers and an agent hand to a proxy.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Gateway, MeshConfig, Name, Timestamp};

/// The config file that a proxy watches. It contains secrets, so it does not implement `Debug`.
#[derive(Default, Serialize, Deserialize)]
pub struct ProxyConfig {
    /// The routes, with the full names of their services.
    pub gateway: Arc<Gateway>,
    /// The secrets that the routes use. Deleted and non-UTF-8 secrets are omitted.
    pub secrets: BTreeMap<Name, String>,
    /// The ACME certificates and pending challenges.
    pub issued: IssuedCertificates,
    /// The settings of the mesh, if this is its proxy. Then `gateway` has only the limits.
    pub mesh: Option<MeshConfig>,
    /// The zone of the node.
    pub zone: Option<String>,
    /// The path of the agent's binary.
    pub program: String,
    /// An opaque string that changes when that binary is upgraded.
    pub version: String,
}

impl ProxyConfig {
    /// The name of the file in the replica's directory of files.
    pub const FILE: &str = "proxy.json";
}

/// The certificates of a gateway from a CA, and the challenges that it must answer. The leader stores them as a secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IssuedCertificates {
    /// The certificates, by host name.
    pub certificates: BTreeMap<String, IssuedCertificate>,
    /// The key authorizations for HTTP-01, by token.
    pub http: BTreeMap<String, String>,
    /// The SHA-256 digests of the key authorizations for TLS-ALPN-01, by host name.
    pub tls_alpn: BTreeMap<String, [u8; 32]>,
}

/// One certificate from a CA.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The chain and the private key.
    pub pem: String,
    /// The URL of the CA's directory.
    pub directory: String,
    /// The renewal time, at two thirds of the certificate's lifetime.
    pub renew: Timestamp,
}
