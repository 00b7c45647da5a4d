use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Amount, Bytes, Cpu, Name, PortRange, Reserve};

/// The labels that every node has without declaring them: its own name and its pool's name.
pub const IMPLIED_LABELS: [&str; 2] = ["node", "pool"];

/// A machine's capacity and properties.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// The base that the machine's system is built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<Name>,
    /// The allocatable CPU.
    pub cpu: Cpu,
    /// The allocatable memory.
    pub memory: Bytes,
    /// True if the node has the CPU that its agent reports. `cpu` is then only assumed until it has joined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detect_cpu: bool,
    /// True if the node has the memory that its agent reports, less a share for the system. `memory` is then only assumed until it
    /// has joined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detect_memory: bool,
    /// Extended resources by name, such as `gpu` or `disk`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, Amount>,
    /// The capacity held back from scheduling.
    #[serde(default, skip_serializing_if = "Reserve::is_empty")]
    pub reserve: Reserve,
    /// Taints. Only services that tolerate all of them are placed on the machine.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taints: BTreeSet<String>,
    /// The range that dynamic ports are allocated from.
    #[serde(default)]
    pub ports: PortRange,
    /// Labels that placement rules can refer to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The Nix system type, such as `aarch64-linux`. With the default, it is whatever the node's agent reports.
    #[serde(default = "default_system")]
    pub system: String,
}

fn default_system() -> String {
    Machine::DEFAULT_SYSTEM.to_owned()
}

impl Machine {
    /// The default Nix system type.
    pub const DEFAULT_SYSTEM: &'static str = "x86_64-linux";

    /// Returns the system type of a node whose agent has reported `reported`, which may be empty.
    pub fn actual_system<'a>(&'a self, reported: &'a str) -> &'a str {
        if self.system == Self::DEFAULT_SYSTEM && !reported.is_empty() { reported } else { &self.system }
    }

    /// Returns the part of a machine's memory that replicas get by default: all but a sixteenth for the kernel, and 256 MiB for the
    /// system and the agent.
    pub fn usable_memory(total: Bytes) -> Bytes {
        let mib = total.get() >> 20;
        Bytes::new((mib - mib / 16).saturating_sub(256).max(64) << 20)
    }

    /// Creates a machine with this capacity and defaults for everything else.
    pub fn new(cpu: Cpu, memory: Bytes) -> Self {
        Self {
            base: None,
            cpu,
            memory,
            detect_cpu: false,
            detect_memory: false,
            resources: BTreeMap::new(),
            reserve: Reserve::default(),
            taints: BTreeSet::new(),
            ports: PortRange::default(),
            labels: BTreeMap::new(),
            system: default_system(),
        }
    }
}

/// A machine that is declared by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// The node's IP address or host name, if it is known in advance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The node's capacity and properties.
    pub machine: Machine,
}

/// A number of identical machines: the pool `workers` has the nodes `workers-1`, `workers-2`, …
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    /// The number of nodes in the pool.
    pub count: u32,
    /// The capacity and properties of each node.
    pub machine: Machine,
}

/// A node of the fleet, either declared by name or belonging to a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetNode<'a> {
    /// The node's name.
    pub name: Name,
    /// The node's declared address.
    pub address: Option<&'a str>,
    /// The pool that the node belongs to.
    pub pool: Option<&'a Name>,
    /// The node's capacity and properties.
    pub machine: &'a Machine,
}

impl FleetNode<'_> {
    /// Returns the node's labels, including the implied ones (`node`, `pool`).
    pub fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.machine.labels.clone();
        labels.insert("node".into(), self.name.to_string());
        if let Some(pool) = self.pool {
            labels.insert("pool".into(), pool.to_string());
        }
        labels
    }
}
