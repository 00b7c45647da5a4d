use icefield_pki::KeyPin;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Condition, FullDisk};

/// The servers of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Servers {
    /// The schema version of the response.
    pub schema: u32,
    /// The cluster version. A release that does not support it cannot be installed any more.
    #[serde(default)]
    pub cluster_version: crate::ClusterVersion,
    /// The servers, by name.
    pub servers: Vec<ServerEntry>,
    /// The active health conditions of the servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A server, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerEntry {
    /// The server's name.
    pub name: String,
    /// The server's API URL.
    pub api: String,
    /// True if the server is the Raft leader.
    pub leader: bool,
    /// True if the server is a Raft voter. A non-voter is still catching up.
    pub voter: bool,
    /// True if the leader can reach the server.
    pub reachable: bool,
}

/// A server's response to the leader's health poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHealth {
    /// The newest cluster version that the server supports.
    pub supports: crate::ClusterVersion,
    /// The server's disk, if it is nearly full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<FullDisk>,
}

/// A server's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The server's name, which no other server may have.
    pub name: String,
    /// The API URL that the joining server advertises.
    pub api: String,
    /// The server that it replaces. That one is removed when the new one has caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}

/// The response to a [`JoinRequest`]. The new server joins as a learner, and is promoted to voter once it has caught up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinResponse {
    /// The schema version of the response.
    pub schema: u32,
    /// The new server's Raft ID.
    pub number: u64,
    /// The ID of the Raft group.
    pub group: String,
}

/// Registers a server's new URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerMove {
    /// The server's new API URL.
    pub api: String,
}

/// An entry in the server list that agents, the CLI and other servers cache.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct KnownServer {
    /// The server's name.
    pub name: String,
    /// The server's advertised URL.
    pub url: String,
    /// The public key of its certificate; absent if the cluster has not recorded it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<KeyPin>,
}

impl KnownServer {
    /// The maximum number of servers that are remembered. This is more than a cluster can have, even while servers are replaced.
    pub const MAX_COUNT: usize = 32;

    /// Returns the URLs of `servers`, followed by those of `named` that are not among them.
    pub fn urls(servers: &[Self], named: &[String]) -> Vec<String> {
        let mut urls: Vec<String> = servers.iter().map(|server| server.url.clone()).collect();
        for url in named {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }
}
