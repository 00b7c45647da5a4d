use icefield_pki::{Bundle, Fingerprint, Identity, Revocations};
use icefield_spec::{Millis, Revision, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{KnownServer, LogIndex};

/// The revisions of the cluster's trust settings. A machine with another bundle should fetch the current one, and a
/// machine with a certificate of another CA should renew it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrustRevisions {
    /// The revision of the bundle.
    pub bundle: Revision,
    /// The CA that issues certificates.
    pub signer: Fingerprint,
    /// The revision of the list of revoked certificates; absent while the list is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<Revision>,
}

impl TrustRevisions {
    /// The header of every response that carries the bundle's revision.
    pub const HEADER: &'static str = "icefield-bundle";
    /// The header that carries [`TrustRevisions::revoked`].
    pub const REVOKED_HEADER: &'static str = "icefield-revoked";
}

/// The cluster's trusted CAs, revoked certificates, and servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrustResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The certificates of the CAs.
    pub bundle: Bundle,
    /// The CA that issues certificates.
    pub signer: Fingerprint,
    /// The revoked certificates, which must be rejected although a trusted CA has issued them.
    #[serde(default, skip_serializing_if = "Revocations::is_empty")]
    pub revoked: Revocations,
    /// The cluster's servers, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<KnownServer>,
    /// The log index of the last change of servers that this list includes.
    pub servers_as_of: LogIndex,
}

/// The phase of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RotationPhase {
    /// The new CA is being distributed to all machines and users. The old one still issues certificates.
    Distributing,
    /// The new CA issues certificates, and all machines renew theirs.
    Renewing,
}

/// A CA of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CaCertificateStatus {
    /// The CA's fingerprint.
    pub fingerprint: Fingerprint,
    /// The CA certificate's expiry time, in Unix milliseconds.
    pub expires: Timestamp,
    /// True if this CA issues certificates; false if it is only trusted.
    pub signs: bool,
}

/// The cluster's CAs, and the progress of a rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CaStatus {
    /// The schema version of the response.
    pub schema: u32,
    /// The CAs.
    pub authorities: Vec<CaCertificateStatus>,
    /// The phase of the rotation; absent if none is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<RotationPhase>,
    /// The earliest time at which the new CA starts issuing certificates, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// The machines that the rotation waits for.
    pub waits_for: Vec<Identity>,
    /// The users whose tokens name a CA that is no longer trusted. The tokens still work where the user is
    /// logged in, but not for a new login.
    pub outdated_tokens: Vec<String>,
}

/// Starts a rotation, or continues one without the machines that it waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateRequest {
    /// True to continue without the machines that the rotation waits for, which locks them out.
    #[serde(default)]
    pub finish: bool,
    /// The minimum time for distributing the new CA before it issues certificates. Logged-in users pick it up with their first command in
    /// that window.
    #[serde(default = "zero_duration")]
    pub spread: Millis,
}

fn zero_duration() -> Millis {
    Millis::new(0)
}
