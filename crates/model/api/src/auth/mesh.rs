use icefield_pki::{Bundle, SigningRequest};
use icefield_spec::{DeniedCall, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for the mesh certificate of a service that runs on the calling node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceCertificateRequest {
    /// The service or job.
    pub service: ServiceName,
    /// The public key. The private one never leaves the node.
    pub request: SigningRequest,
}

/// The certificate of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceCertificate {
    /// The schema version of the response.
    pub schema: u32,
    /// The certificate, as PEM text.
    pub certificate: String,
    /// The CAs that the mesh trusts.
    pub bundle: Bundle,
}

/// Calls to the services of a node that no rule of the mesh allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeniedCalls {
    /// The calls. Those beyond [`Self::MAX_CALLS`] are ignored.
    pub calls: Vec<DeniedCall>,
}

impl DeniedCalls {
    /// The maximum number of calls in one request.
    pub const MAX_CALLS: usize = 20;
}
