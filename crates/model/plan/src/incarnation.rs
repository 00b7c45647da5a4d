use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use icefield_spec::{Name, Revision};
use serde::{Deserialize, Serialize};

use crate::{NodeConfig, PlannedReplica, VolumeId};

/// The properties that identify a replica's process: if any of them changes, the process is replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// The hash of the replica's definition.
    pub revision: Revision,
    /// Its port numbers on the node, by name.
    pub ports: BTreeMap<Name, u16>,
    /// The node's address.
    pub address: String,
    /// Its own address in the cluster network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<Ipv4Addr>,
    /// Its volumes on the node's disk, by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<Name, VolumeId>,
    /// See [`PlannedReplica::restart`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restart: u64,
    /// See [`PlannedReplica::held`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Incarnation {
    /// Returns the desired incarnation of `replica`.
    pub fn of(node_config: &NodeConfig, replica: &PlannedReplica) -> Self {
        Self {
            revision: replica.revision,
            ports: replica.ports.clone(),
            address: node_config.address.clone(),
            ip: replica.ip,
            volumes: replica.volume_ids(),
            restart: replica.restart,
            held: replica.held,
        }
    }

    /// True if this is still the replica's desired incarnation.
    pub fn matches_desired(&self, node_config: &NodeConfig, replica: &PlannedReplica) -> bool {
        self.revision == replica.revision
            && self.ports == replica.ports
            && self.address == node_config.address
            && self.ip == replica.ip
            && self.volumes == replica.volume_ids()
            && self.restart == replica.restart
            && self.held == replica.held
    }
}
