//! Peer probes, which distinguish a dead machine from a stalled agent.

use icefield_spec::{Millis, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::AgentUrl;

/// The peer that an agent probes with TCP handshakes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedNode {
    /// The name of the peer node to probe.
    pub node: Name,
    /// The URL of its agent.
    pub api: AgentUrl,
}

/// An agent's report that the peer it probes is unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unreachable {
    /// The watched node.
    pub node: Name,
    /// The probe's timeout, derived from earlier round-trip times.
    pub waited: Millis,
}

/// The result of a TCP handshake with a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// The machine's kernel accepted or reset the connection.
    Reachable,
    /// The handshake timed out, or there is no route to the host.
    Unreachable,
    /// No handshake was attempted, for example because the host name does not resolve.
    Unknown,
}
