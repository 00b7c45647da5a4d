use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{FleetNode, LogSink, Name, ResolvedSpec, Revision, Run, ServiceName, Spec, TimeSync, Unit};

use crate::{Assignment, Placement, ReplicaId};
use crate::{Endpoint, NodeConfig, PlannedGateway, PlannedMesh, PlannedReplica, PlannedUnit};

/// The inputs of node configs, besides the placement.
#[derive(Debug, Clone)]
pub struct Fleet<'a> {
    /// The applied spec.
    pub spec: &'a Spec,
    /// The unit of every placed service revision. During a rollout a service has two.
    pub units: &'a BTreeMap<Revision, PlannedUnit>,
    /// The addresses that nodes registered with. They take precedence over declared ones.
    pub addresses: &'a BTreeMap<Name, String>,
}

impl Fleet<'_> {
    /// Returns the node's registered address, else its declared one, else its name.
    pub fn address(&self, node: &FleetNode<'_>) -> String {
        let registered = self.addresses.get(&node.name).map(String::as_str);
        registered.or(node.address).unwrap_or(node.name.as_str()).to_owned()
    }
}

/// Returns the unit of each service and job of `spec`, by revision. This is [`Fleet::units`] when no rollout is in progress.
///
/// Services with equal units share a revision and so an entry, which names the first of them in alphabetical order.
pub fn units_of(spec: &ResolvedSpec) -> BTreeMap<Revision, PlannedUnit> {
    let unit = |(name, service): (&ServiceName, &icefield_spec::Service)| {
        (service.revision(), PlannedUnit { service: name.clone(), unit: Arc::<Unit>::new(service.unit.clone()) })
    };
    let attempt = |(name, job): (&ServiceName, &icefield_spec::Job)| {
        (job.revision(), PlannedUnit { service: name.clone(), unit: Arc::new(job.attempt_unit()) })
    };
    // In reverse, because `collect` keeps the last entry of a revision: this way the first service by name wins.
    spec.services.iter().rev().map(unit).chain(spec.jobs.iter().rev().map(attempt)).collect()
}

/// Compiles the config of one node from the replicas on it.
///
/// Skips a replica whose revision is not in [`Fleet::units`], since nothing could start it.
pub fn node_config<'a>(
    fleet: &Fleet<'_>,
    node: &FleetNode<'_>,
    replicas: impl IntoIterator<Item = (ReplicaId, &'a Assignment)>,
) -> NodeConfig {
    let mut config = NodeConfig {
        address: fleet.address(node),
        system: node.machine.system.clone(),
        base: node.machine.base.clone(),
        // The spec does not say which system each node has reached in a rollout: the caller fills this in.
        nixos: None,
        ..NodeConfig::empty(fleet.spec.cluster.clone(), node.name.clone())
    };
    for (replica, assignment) in replicas {
        let Some(unit) = fleet.units.get(&assignment.revision) else { continue };
        let entry = config.units.entry(assignment.revision);
        // Services with equal units share a revision. The entry's service name is chosen from this node's replicas
        // alone: otherwise a change of a service elsewhere would change this config's hash.
        let planned =
            entry.or_insert_with(|| PlannedUnit { service: replica.service.clone(), unit: Arc::clone(&unit.unit) });
        if replica.service < planned.service {
            planned.service = replica.service.clone();
        }
        let uses = fleet.spec.used_services(&replica.service, &unit.unit);
        let wiring = PlannedReplica {
            revision: assignment.revision,
            ip: None,
            ports: BTreeMap::clone(&assignment.ports),
            volumes: BTreeMap::new(),
            lineage: None,
            secret_versions: BTreeMap::new(),
            restart: 0,
            held: false,
            uses,
            size: None,
        };
        if matches!(unit.unit.run, Run::Gateway {})
            && let Some(gateway) = fleet.spec.gateway(&replica.service).cloned()
        {
            let on_demand = fleet.spec.idle_timeouts(gateway.services());
            // The spec does not have the versions of these secrets: the caller fills them in.
            config.gateways.insert(
                replica.service.clone(),
                PlannedGateway { vrrp_peers: Vec::new(), gateway, on_demand, secrets: BTreeMap::new() },
            );
        }
        config.replicas.insert(replica, wiring);
    }
    config.teams =
        config.replicas.keys().filter_map(|replica| namespace_and_team(fleet.spec, &replica.service)).collect();
    // Only these nodes get the secrets of a log sink.
    let is_used = |sink: &LogSink| config.replicas.keys().any(|replica| sink.covers(&replica.service));
    let used = fleet.spec.log_sinks.iter().filter(|(_, sink)| is_used(sink));
    config.log_sinks = used.map(|(name, sink)| (name.clone(), sink.clone())).collect();
    config.mesh = PlannedMesh::of(fleet.spec, &config).map(Arc::new);
    if !config.gateways.is_empty() || config.mesh.is_some() {
        config.zone = node.machine.labels.get(Endpoint::ZONE).cloned();
    }
    if let Some(TimeSync::Gps(gps)) = fleet.spec.time_source_of(node) {
        config.receiver = Some(gps.receiver.clone());
    }
    config
}

/// Returns the namespace of `service` and its team; `None` if it has no namespace.
fn namespace_and_team(spec: &Spec, service: &ServiceName) -> Option<(Name, Name)> {
    let namespace = service.namespace()?;
    Name::new(namespace).ok().zip(Name::new(spec.team_of(namespace)).ok())
}

/// Compiles the configs of all declared nodes, in the fleet's order.
pub fn compile(fleet: &Fleet<'_>, placement: &Placement) -> Vec<NodeConfig> {
    let mut by_node: BTreeMap<&Name, Vec<(ReplicaId, &Assignment)>> = BTreeMap::new();
    for (replica, assignment) in placement.iter() {
        by_node.entry(&assignment.node).or_default().push((replica, assignment));
    }
    let config = |node: FleetNode<'_>| {
        let replicas = by_node.remove(&node.name).unwrap_or_default();
        node_config(fleet, &node, replicas)
    };
    fleet.spec.fleet().map(config).collect()
}
