use std::collections::BTreeMap;

use icefield_spec::{Amount, Bytes, Cpu, Name, Port, Privilege, ReplicaIndex, Revision, Rules, Service, Unit};

/// Identical replicas of one service revision that must run.
///
/// During a rollout a service has two demands: the replicas still at the old revision and those at the new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    /// The service revision.
    pub revision: Revision,
    /// The indexes of the replicas, in ascending order without duplicates.
    pub indexes: Vec<ReplicaIndex>,
    /// The CPU time that one replica needs.
    pub cpu: Cpu,
    /// The memory that one replica needs.
    pub memory: Bytes,
    /// The other resources that one replica needs, by name.
    pub resources: BTreeMap<String, Amount>,
    /// The ports that one replica needs.
    pub ports: BTreeMap<Name, Port>,
    /// The rules for the nodes that the replicas may and should be on.
    pub rules: Rules,
    /// True if at most one replica of the service may be on a node, whatever the rules say.
    pub one_per_node: bool,
    /// The driver that the node's agent must have; `None` if every agent has it.
    pub driver: Option<String>,
    /// The users, groups and capabilities that the node's agent must allow.
    pub privileges: Vec<Privilege>,
    /// The priority. Where there is no room for all, replicas of lower priority give way.
    pub priority: i32,
    /// The namespace whose quota the replicas count towards.
    pub namespace: Option<Name>,
    /// The node that each tied replica must be on, by the replica's index.
    pub pins: BTreeMap<ReplicaIndex, Name>,
    /// True if the replicas keep their place on a lost node: no other node may run them, and the lost one may still do so.
    pub survives_loss: bool,
    /// True if these replicas run beside the service's own ones for a while, as during a blue/green rollout. They are
    /// spread separately: neither kind takes the other into account.
    pub beside: bool,
    /// True if these replicas take only room that is free: no other replica is evicted or moved for them.
    pub optional: bool,
    /// True if room was kept for these replicas and is free now. They are placed before others of their priority, which could take it.
    pub had_reservation: bool,
}

/// Returns the driver that the node's agent must have for `unit`. Only containers and virtual machines
/// need one; all other units can be placed on every node.
pub fn driver_of(unit: &Unit) -> Option<&'static str> {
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
            ports: unit.ports.clone(),
            rules: service.rules.clone(),
            one_per_node: service.daemon,
            driver: driver_of(unit).map(str::to_owned),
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
