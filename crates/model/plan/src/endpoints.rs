use std::collections::BTreeMap;

use icefield_spec::{Name, Protocols, ReplicaIndex, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::NodeConfig;
use crate::Placement;

/// The address and ports of one replica of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The node that the replica runs on.
    pub node: Name,
    /// The replica's own address, or that of its node.
    pub address: String,
    /// The replica's ports, by name.
    pub ports: BTreeMap<Name, u16>,
    /// The protocols of those ports that are not for both TCP and UDP.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub protocols: BTreeMap<Name, Protocols>,
    /// The zone of its node. Only sent to nodes with a proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Its share of the service's requests, relative to the weights of the others. Absent while all have the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u16>,
}

impl Endpoint {
    /// The node label that provides [`Self::zone`].
    pub const ZONE: &str = "zone";
}

/// Returns the endpoints of all placed replicas of `service`, ordered by index, without the protocols of their ports.
/// `address` returns a node's address.
pub fn endpoints(service: &str, placement: &Placement, address: &dyn Fn(&Name) -> String) -> Vec<Endpoint> {
    let all = placement.service(service).map(|(index, assignment)| Endpoint {
        index,
        node: assignment.node.clone(),
        address: address(&assignment.node),
        ports: BTreeMap::clone(&assignment.ports),
        protocols: BTreeMap::new(),
        zone: None,
        weight: None,
    });
    all.collect()
}

/// Returns the endpoints of every service with a replica in `configs`, ordered by index. The result is the same as that
/// of [`endpoints`] with the protocols, for callers that have all configs but no placement.
pub fn endpoints_in(configs: &[NodeConfig]) -> BTreeMap<ServiceName, Vec<Endpoint>> {
    let mut all: BTreeMap<ServiceName, Vec<Endpoint>> = BTreeMap::new();
    for config in configs {
        for (replica, planned) in &config.replicas {
            let endpoint = Endpoint {
                index: replica.index,
                node: config.node.clone(),
                address: config.address.clone(),
                ports: planned.ports.clone(),
                protocols: config.unit(replica).map(|planned| planned.unit.port_protocols()).unwrap_or_default(),
                zone: None,
                weight: None,
            };
            all.entry(replica.service.clone()).or_default().push(endpoint);
        }
    }
    for endpoints in all.values_mut() {
        endpoints.sort_unstable();
    }
    all
}
