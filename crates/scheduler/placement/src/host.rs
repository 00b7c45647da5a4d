use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Amount, Bytes, Cpu, FleetNode, Name, PortRange, Privilege, Reserve};

/// The scheduler's view of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The node's name.
    pub name: Name,
    /// The node's CPU capacity, including the reserve.
    pub cpu: Cpu,
    /// The node's memory capacity, including the reserve.
    pub memory: Bytes,
    /// The node's other resources, by name.
    pub resources: BTreeMap<String, Amount>,
    /// The part of the node's capacity that is reserved, rather than allocated to replicas.
    pub reserve: Reserve,
    /// The range that dynamic ports are taken from.
    pub ports: PortRange,
    /// The ports of this range that programs outside the cluster use. They are not given to replicas as dynamic ports.
    pub foreign_ports: BTreeSet<u16>,
    /// The node's labels, including the implied ones.
    pub labels: BTreeMap<String, String>,
    /// The node's taints, which repel services that do not tolerate them.
    pub taints: BTreeSet<String>,
    /// The capabilities of the node's agent; `None` if unknown. They are the kinds of [`icefield_spec::Run`] that it
    /// can start, and the users, groups and capabilities that services may have ([`Privilege::driver`]).
    pub drivers: Option<BTreeSet<String>>,
    /// The drivers among those that have not passed their self-test. They keep their replicas, but get no new ones.
    pub unproven_drivers: BTreeSet<String>,
    /// The node's system type, such as `aarch64-linux`; `None` if unknown.
    pub system: Option<String>,
    /// True if the machine is also a server of the cluster.
    pub has_server: bool,
    /// The node's scheduling state.
    pub schedulability: Schedulability,
}

/// Determines whether a node accepts new replicas and keeps its existing ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Schedulability {
    /// The node is schedulable.
    Ready,
    /// The node may soon be declared lost. It keeps its replicas, but is unschedulable meanwhile.
    Suspect,
    /// The node is under disk pressure. It keeps its replicas, but is unschedulable.
    Full,
    /// The node's agent cannot read its config. It keeps its replicas, but is unschedulable.
    Incompatible,
    /// The node keeps its replicas, but is unschedulable.
    Cordoned,
    /// The node is being drained gradually. It is unschedulable, and keeps each replica until that one is evicted.
    Draining,
    /// All replicas are evicted from the node.
    Evicting,
    /// The node is lost. Its replicas are evicted, except those that cannot run elsewhere ([`crate::Demand::survives_loss`]).
    Lost,
}

impl Host {
    /// Creates a schedulable node with this name and capacity.
    pub fn new(name: Name, cpu: Cpu, memory: Bytes) -> Self {
        Self {
            labels: BTreeMap::from([("node".to_owned(), name.to_string())]),
            name,
            cpu,
            memory,
            resources: BTreeMap::new(),
            reserve: Reserve::default(),
            ports: PortRange::default(),
            foreign_ports: BTreeSet::new(),
            taints: BTreeSet::new(),
            drivers: None,
            unproven_drivers: BTreeSet::new(),
            system: None,
            has_server: false,
            schedulability: Schedulability::Ready,
        }
    }

    /// True if the node's agent has the driver `kind`, or if its drivers are unknown.
    pub fn has_driver(&self, kind: &str) -> bool {
        self.drivers.as_ref().is_none_or(|drivers| drivers.contains(kind))
    }

    /// True if the node has one of these system types, or if its own is unknown.
    pub fn has_system(&self, systems: &BTreeSet<String>) -> bool {
        self.system.as_ref().is_none_or(|system| systems.contains(system))
    }

    /// True if the node's agent allows `privilege`, or if its capabilities are unknown.
    pub fn allows(&self, privilege: &Privilege) -> bool {
        let allows = |drivers: &BTreeSet<String>| {
            drivers.contains(privilege.any_driver()) || drivers.contains(&privilege.driver())
        };
        self.drivers.as_ref().is_none_or(allows)
    }

    /// Creates a schedulable node from its spec.
    pub fn ready(node: &FleetNode<'_>) -> Self {
        Self {
            resources: node.machine.resources.clone(),
            reserve: node.machine.reserve.clone(),
            ports: node.machine.ports,
            labels: node.labels(),
            taints: node.machine.taints.clone(),
            system: Some(node.machine.system.clone()),
            ..Self::new(node.name.clone(), node.machine.cpu, node.machine.memory)
        }
    }
}
