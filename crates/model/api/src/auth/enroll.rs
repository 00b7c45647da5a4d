use std::fmt;

use icefield_pki::{Bundle, Chain, Identity, Revocations, SigningRequest};
use icefield_spec::{MachineFacts, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for a joining machine's first certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrollRequest {
    /// The join token.
    pub token: String,
    /// The CSR, which proves possession of the key. A retry with the same CSR gets the same response.
    pub request: SigningRequest,
    /// The identity that the machine asks for. With a pool's token it may be absent: the machine gets the next free name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// The machine's self-reported facts. They become labels if the machine belongs to a pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub facts: Option<MachineFacts>,
}

impl fmt::Debug for EnrollRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrollRequest").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// A machine's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnrollResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The machine's identity.
    pub identity: Identity,
    /// The certificate chain issued to the machine.
    pub chain: Chain,
    /// The certificates of the trusted CAs.
    pub bundle: Bundle,
}

/// Reports a machine's trust bundle, and optionally requests a certificate renewal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewRequest {
    /// The revision of the bundle that the machine has stored.
    pub bundle: Revision,
    /// The signing request for its next certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<SigningRequest>,
}

/// A machine's next certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RenewResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The certificate, if the machine asked for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Chain>,
    /// The certificates of the trusted CAs.
    pub bundle: Bundle,
    /// The revoked certificates, which must be rejected although a trusted CA has issued them.
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    pub revoked: Revocations,
}
