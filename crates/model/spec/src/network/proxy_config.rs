//! The data that the servers and an agent hand to a proxy.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Gateway, MeshConfig, SecretName};

/// The config file that a proxy watches. It contains secrets, so it does not implement `Debug`.
#[derive(Default, Serialize, Deserialize)]
pub struct ProxyConfig {
    /// The routes, with the full names of their services.
    pub gateway: Arc<Gateway>,
    /// The secrets that the routes use. Deleted and non-UTF-8 secrets are omitted.
    pub secrets: BTreeMap<SecretName, String>,
    /// The ACME certificates and pending challenges.
    pub issued: Vec<AcmeHost>,
    /// The settings of the mesh, if this is its proxy. Then `gateway` has only the limits.
    pub mesh: Option<MeshConfig>,
    /// The services that scale to zero. Requests for them wait for a replica.
    #[serde(default)]
    pub on_demand: Vec<crate::ServiceName>,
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

/// The data with which a proxy serves and validates one ACME name. The leader stores it as a secret.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct AcmeHost {
    /// The host name. It may begin with `*.`.
    pub name: String,
    /// The chain and the private key, once they are issued.
    pub pem: Option<String>,
    /// The challenge of the current order.
    pub challenge: Option<PendingChallenge>,
}

/// The responses to a challenge that a CA is about to validate.
#[derive(Clone, Serialize, Deserialize)]
pub struct PendingChallenge {
    /// The last segment of the path for HTTP-01.
    pub token: String,
    /// The response body for HTTP-01.
    pub key_authorization: String,
    /// The SHA-256 digest of the key authorization, for TLS-ALPN-01.
    pub digest: [u8; 32],
}
