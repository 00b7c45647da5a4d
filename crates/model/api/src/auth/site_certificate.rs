use std::fmt;

use icefield_spec::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The certificate with which a gateway serves a host name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// The state of the certificate.
    pub state: CertificateState,
    /// The name of the CA that issued it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The expiry time, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// The reason why there is no valid certificate, or why its renewal failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The state of a host name's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateState {
    /// It covers the host name and has not expired.
    Valid,
    /// It is being ordered.
    Pending,
    /// There is no valid certificate, and the last order, if any, has failed.
    Failed,
    /// The gateway is configured to sign its own.
    SelfSigned,
}

impl From<CertificateState> for CertificateStatus {
    fn from(state: CertificateState) -> Self {
        Self { state, issuer: None, expires: None, error: None }
    }
}

impl fmt::Display for CertificateStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.state {
            CertificateState::Valid if self.error.is_some() => "valid, but renewal failed",
            CertificateState::Valid => "valid",
            CertificateState::Pending => "pending",
            CertificateState::Failed => "failed",
            CertificateState::SelfSigned => "self-signed",
        })?;
        self.error.as_ref().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}
