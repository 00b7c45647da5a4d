use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Amount, Bytes, Cpu, Name, Port, Privilege, ReplicaIndex, Revision, Rules, Service, Unit};

/// A scheduling request for identical replicas of one service revision.
///
/// During a rollout a service has two demands: the replicas still at the old revision and those at the new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    /// The service revision.
    pub revision: Revision,
    /// The indexes of the replicas, in ascending order without duplicates.
    pub indexes: Vec<ReplicaIndex>,
    /// The CPU request per replica.
    pub cpu: Cpu,
    /// The memory request per replica.
    pub memory: Bytes,
    /// The custom resource requests per replica, by name.
    pub resources: BTreeMap<String, Amount>,
    /// The ports that one replica needs.
    pub ports: BTreeMap<Name, Port>,
    /// The placement constraints and preferences.
    pub rules: Rules,
    /// True if at most one replica of the service may be on a node, whatever the rules say.
    pub one_per_node: bool,
    /// The driver that the node's agent must have; `None` if every agent has it.
    pub driver: Option<String>,
    /// The system types that the images and closures exist for; `None` if any will do.
    pub systems: Option<BTreeSet<String>>,
    /// The users, groups and capabilities that the node's agent must allow.
    pub privileges: Vec<Privilege>,
    /// The priority. When capacity is short, lower-priority replicas are preempted.
    pub priority: i32,
    /// The namespace whose quota the replicas count towards.
    pub namespace: Option<Name>,
    /// The node of each pinned replica, by replica index.
    pub pins: BTreeMap<ReplicaIndex, Name>,
    /// True if the replicas stay assigned to a lost node: it may still be running them, so no other node may.
    pub survives_loss: bool,
    /// True for a temporary parallel set of replicas, as in a blue/green rollout. It is spread independently of the service's main set.
    pub beside: bool,
    /// True if these replicas use only free capacity, and never preempt or move others.
    pub optional: bool,
    /// True if a capacity reservation for these replicas was just released. They are placed before others of equal priority, which could
    /// take that capacity.
    pub had_reservation: bool,
}

/// Returns the driver that the node's agent must have for `unit`. Only containers and virtual machines
/// need one; all other units can be placed on every node.
pub(crate) fn driver_of(unit: &Unit) -> Option<&'static str> {
    unit.run.is_sandboxed().then(|| unit.run.driver())
}

impl Demand {
    /// Creates the demand for replicas of `unit`, whose hash is `revision`, as part of `service`.
    pub fn new(revision: Revision, unit: &Unit, service: &Service, indexes: Vec<ReplicaIndex>) -> Self {
        Self {
            revision,
            indexes,
            cpu: unit.cpu,
            memory: unit.memory,
            resources: unit.resources.clone(),
            ports: unit.host_ports(),
            rules: service.rules.clone(),
            one_per_node: service.daemon,
            driver: driver_of(unit).map(str::to_owned),
            systems: unit.run.systems(),
            privileges: unit.privileges(),
            priority: service.priority,
            namespace: service.namespace.clone(),
            pins: BTreeMap::new(),
            survives_loss: service.daemon || unit.is_pinned(),
            beside: false,
            optional: false,
            had_reservation: false,
        }
    }

    /// Creates the demand for all replicas of `service`, which must not be a daemon.
    pub fn whole(service: &Service) -> Self {
        Self::new(service.revision(), &service.unit, service, ReplicaIndex::first(service.replicas).collect())
    }
}
