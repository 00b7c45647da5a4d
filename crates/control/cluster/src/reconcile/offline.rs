use icefield_placement::{ChangeKind, Engine, Placement, Solution};
use icefield_spec::{ReplicaIndex, ResolvedSpec};

use super::demands::Demands;
use super::desired_replicas::DesiredReplicas;
use super::host::declared_host;
use super::objective::objective;
use crate::State;

/// Places every replica of `spec` on a fleet in which all nodes are present and empty. Compilation and plans without a
/// cluster use it.
pub fn place_offline(spec: &ResolvedSpec) -> (Solution, Placement) {
    let mut engine = Engine::new();
    for node in spec.fleet() {
        engine.set_host(declared_host(spec, &node));
    }
    engine.set_objective(objective(spec));
    for (namespace, quota) in &spec.namespaces {
        engine.set_quota(namespace.clone(), Some(quota.clone()));
    }
    let demands = Demands::of(spec);
    let mut wanted = DesiredReplicas::default();
    for (name, service) in &spec.services {
        if service.daemon {
            let nodes = engine.daemon_pins(name, &service.rules, &service.unit);
            // No node is lost here.
            wanted.set(&State::default(), name, nodes);
        }
        let indexes = match wanted.nodes(name) {
            Some(nodes) => nodes.keys().copied().collect(),
            None => ReplicaIndex::first(service.replicas).collect(),
        };
        let demand = demands.demand(service.revision(), &service.unit, service, indexes, wanted.nodes(name));
        engine.set_service(name.clone(), vec![demand]);
    }
    for (name, job) in &spec.jobs {
        let demand =
            demands.demand(job.revision(), &job.attempt_unit(), &job.as_service(), vec![ReplicaIndex::new(0)], None);
        engine.set_service(name.clone(), vec![demand]);
    }
    let solution = engine.solve();
    let placed = solution.changes.iter().filter_map(|change| match &change.kind {
        ChangeKind::Place { to } | ChangeKind::Move { to, .. } | ChangeKind::Replace { to } => {
            Some((change.replica.clone(), to.clone()))
        }
        ChangeKind::Remove { .. } => None,
    });
    let placement = placed.collect();
    (solution, placement)
}
