//! The checks by which nodes tell a dead machine from a stalled agent.

use icefield_spec::{Millis, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::AgentUrl;

/// The node that an agent is to watch by TCP handshakes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedNode {
    /// Its name.
    pub node: Name,
    /// The URL of its agent.
    pub api: AgentUrl,
}

/// An agent's report that the node which it watches no longer answers handshakes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unreachable {
    /// The watched node.
    pub node: Name,
    /// The time for which the agent has waited. It follows from the round trips before.
    pub waited: Millis,
}

/// The result of a TCP handshake with a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// The machine's kernel has accepted or refused the connection.
    Reachable,
    /// There was no response in time, or there is no way to the machine.
    Unreachable,
    /// No handshake could be tried, for example because the machine's name is not known.
    Unknown,
}
