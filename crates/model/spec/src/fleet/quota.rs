use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Amount, Bytes, Cpu, Egress, Name, Spec, VolumeSource};

/// The limits of a namespace. Amounts are totals over all placed replicas of its services and jobs. An absent amount
/// means no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Quota {
    /// The maximum number of replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// The limit on CPU time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Cpu>,
    /// The limit on memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Bytes>,
    /// The limits on other resources that nodes declare.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, Amount>,
    /// The highest priority allowed in the namespace. Priorities preempt across namespaces.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_priority: i32,
    /// The space for its packages and images on each server. The default is 20 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packages: Option<Bytes>,
    /// The taints that its deployers may tolerate.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<String>,
    /// The network volumes that its deployers may mount.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<VolumeSource>,
    /// The host names that its services may route on the shared gateway. `*.` matches one label. Environments do not inherit them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub domains: BTreeSet<String>,
    /// The fixed ports of nodes that its deployers may use.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<u16>,
    /// The destinations outside the cluster network that its sandboxes, builds and log sinks may connect to.
    #[serde(skip_serializing_if = "Egress::is_default")]
    pub egress: Egress,
    /// The boundary between its code and that of other teams.
    #[serde(skip_serializing_if = "Isolation::is_default")]
    pub isolation: Isolation,
    /// True if its deployers may run workloads without a sandbox. This trusts them with the nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_processes: bool,
    /// True if its deployers may run containers on the network of a node. This trusts them with the nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// True if its deployers may use the users, groups and capabilities that nodes allow.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
    /// True if its services may run PromQL queries, which can read the metrics of all namespaces.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prometheus: bool,
    /// The team whose stacks implicitly created the namespace, if the fleet does not declare it. Its replicas count towards that team's
    /// quota. Set by the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
}

impl Quota {
    /// The default of [`Self::packages`].
    pub const DEFAULT_PACKAGES: Bytes = Bytes::new(20 << 30);

    /// Returns the names of its grants that trust the team with the nodes.
    pub fn node_grants(&self) -> impl Iterator<Item = &'static str> {
        let grants = [
            ("host_processes", self.host_processes),
            ("host_network", self.host_network),
            ("ports", !self.ports.is_empty()),
            ("privileged", self.privileged),
        ];
        grants.into_iter().filter_map(|(name, is_granted)| is_granted.then_some(name))
    }
}

/// The boundary around the code of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    /// The namespaces of a shared Linux kernel, for the teams of one organisation.
    #[default]
    Namespaces,
    /// For untrusted code: its workloads are virtual machines, its builds run on nodes that are reserved for it, and neither on a server.
    Vm,
}

impl Isolation {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Spec {
    /// Returns the limits of `namespace`. An environment that does not exist at the moment has those of its `team`.
    pub fn quota_of(&self, namespace: &str, team: &str) -> Option<&Quota> {
        self.namespaces.get(namespace).or(self.namespaces.get(team))
    }
}

fn is_zero(value: &i32) -> bool {
    *value == 0
}
