use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::Engine;
use icefield_spec::{Name, ReplicaIndex, Service, ServiceName};

use super::host::{UnjoinedNodes, host};
use crate::State;
use crate::state::ServiceRecord;

/// The desired replicas of each service.
///
/// Most services have the declared number. A daemon has one replica for each node that it fits on, so its replicas come
/// and go with the nodes. A replica on a lost node keeps its place, because it may still run, but nothing waits for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DesiredReplicas {
    daemons: BTreeMap<ServiceName, Daemon>,
}

/// The replicas of a daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Daemon {
    /// The node of each replica.
    nodes: BTreeMap<ReplicaIndex, Name>,
    /// The replicas on lost nodes.
    lost: BTreeSet<ReplicaIndex>,
}

impl DesiredReplicas {
    /// Computes the desired replicas of all services.
    pub(crate) fn new(state: &State) -> Self {
        Self::of(state, |_| true)
    }

    /// Computes the desired replicas of the services that `is_asked` accepts. Each daemon takes time proportional to the fleet.
    pub(crate) fn of(state: &State, is_asked: impl Fn(&ServiceName) -> bool) -> Self {
        let mut wanted = Self::default();
        let Some(spec) = state.spec.as_deref() else { return wanted };
        let daemons: Vec<_> = spec.services.iter().filter(|(name, service)| service.daemon && is_asked(name)).collect();
        if daemons.is_empty() {
            return wanted;
        }
        let mut engine = Engine::new();
        for host in spec.fleet().filter_map(|node| host(state, &node, UnjoinedNodes::Absent)) {
            engine.set_host(host);
        }
        for (name, service) in daemons {
            for (index, assignment) in state.placed.placement().service(name.as_str()) {
                engine.set_replica(icefield_placement::ReplicaId::new(name.clone(), index), Some(assignment.clone()));
            }
            wanted.set(state, name, nodes_of(&engine, state, name, service));
        }
        wanted
    }

    /// Sets the nodes of a daemon's replicas.
    pub(super) fn set(&mut self, state: &State, name: &ServiceName, nodes: BTreeMap<ReplicaIndex, Name>) {
        let is_lost = |node: &Name| state.nodes.get(node).is_some_and(|record| record.lost);
        let lost = nodes.iter().filter(|(_, node)| is_lost(node)).map(|(index, _)| *index).collect();
        self.daemons.insert(name.clone(), Daemon { nodes, lost });
    }

    /// Returns the daemons whose replicas differ in `other`, possibly twice.
    pub(crate) fn changed_daemons<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a ServiceName> {
        self.daemons
            .keys()
            .chain(other.daemons.keys())
            .filter(|name| self.daemons.get(*name) != other.daemons.get(*name))
    }

    /// Forgets a service.
    pub(super) fn remove(&mut self, name: &ServiceName) {
        self.daemons.remove(name);
    }

    /// Returns the node of each replica of a daemon; `None` for any other service.
    pub(super) fn nodes(&self, name: &ServiceName) -> Option<&BTreeMap<ReplicaIndex, Name>> {
        self.daemons.get(name).map(|daemon| &daemon.nodes)
    }

    /// Returns the indexes of the service's regular replicas in ascending order, without those on lost nodes.
    pub(crate) fn own(&self, name: &ServiceName, service: &Service, record: &ServiceRecord) -> Vec<ReplicaIndex> {
        if !service.daemon {
            return record.own(service.replicas);
        }
        let Some(Daemon { nodes, lost }) = self.daemons.get(name) else { return Vec::new() };
        nodes.keys().copied().filter(|index| !lost.contains(index)).collect()
    }

    /// Returns the indexes of all replicas that may be placed, in ascending order: the service's own, additional ones, and
    /// those on lost nodes.
    pub(crate) fn all(&self, name: &ServiceName, service: &Service, record: &ServiceRecord) -> Vec<ReplicaIndex> {
        let mut all = self.own(name, service, record);
        let own = all.len();
        all.extend(record.rollout.extra_replicas());
        if service.daemon
            && let Some(daemon) = self.daemons.get(name)
        {
            all.extend(&daemon.lost);
        }
        if all.len() > own {
            all.sort_unstable();
        }
        all
    }
}

/// Returns the node of each replica of the daemon `name`. `engine` must have the nodes and the current placement of the
/// daemon.
///
/// A replica with volumes gets the index that it had on its node before, because its directories are there.
pub(super) fn nodes_of(
    engine: &Engine,
    state: &State,
    name: &ServiceName,
    service: &Service,
) -> BTreeMap<ReplicaIndex, Name> {
    let nodes = engine.daemon_pins(name, &service.rules, &service.unit);
    let tied = state.volumes.pins(name);
    if tied.is_empty() {
        return nodes;
    }
    let before: BTreeMap<&Name, ReplicaIndex> = tied.iter().map(|(index, node)| (node, *index)).collect();
    let mut taken: BTreeSet<ReplicaIndex> = tied.keys().copied().collect();
    let mut settled = BTreeMap::new();
    let mut further = Vec::new();
    for (index, node) in nodes {
        match before.get(&node) {
            Some(index) => {
                settled.insert(*index, node);
            }
            None if taken.insert(index) => {
                settled.insert(index, node);
            }
            None => further.push(node),
        }
    }
    let mut free = ReplicaIndex::all().filter(|index| !taken.contains(index));
    settled.extend(further.into_iter().zip(&mut free).map(|(node, index)| (index, node)));
    settled
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;
    use icefield_placement::ChangeKind;

    use super::*;
    use crate::Command;
    use crate::reconcile::solve;
    use crate::state::sample::{Sample, name, service, spec, time};

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    fn daemon(nodes: &[&str], volumes: bool) -> icefield_spec::Spec {
        let mut spec = spec(nodes, &[]);
        let mut log = Service { daemon: true, ..service("a", 0) };
        if volumes {
            log.unit.volumes.insert(name("data"), icefield_spec::Volume::default());
        }
        spec.services.insert(name("log"), log);
        spec
    }

    /// Applies the placement's changes, and returns the nodes of all replicas.
    fn settle(sample: &mut Sample) -> String {
        let changes = solve(&sample.state, UnjoinedNodes::Absent).changes;
        let seen = sample.state.version;
        if !changes.is_empty() {
            assert!(changes.iter().all(|change| !matches!(change.kind, ChangeKind::Move { .. })), "{changes:?}");
            sample.done(Command::Place { at: time(0), seen, changes });
        }
        let placed = sample.state.placed.placement().service("log");
        let placed: Vec<_> = placed.map(|(index, assignment)| format!("{index} on {}", assignment.node)).collect();
        let log = &sample.state.spec.as_ref().unwrap().services["log"];
        let record = &sample.state.services["log"];
        assert_eq!(DesiredReplicas::new(&sample.state).all(&name("log"), log, record).len(), placed.len());
        placed.join(", ")
    }

    /// Returns the indexes of the daemon's own replicas.
    fn own(sample: &Sample) -> Vec<u32> {
        let log = &sample.state.spec.as_ref().unwrap().services["log"];
        DesiredReplicas::new(&sample.state)
            .own(&name("log"), log, &sample.state.services["log"])
            .into_iter()
            .map(ReplicaIndex::get)
            .collect()
    }

    fn lease(sample: &mut Sample, node: &str, lost: bool) {
        sample.done(Command::Lease { at: time(0), node: name(node), lost, reason: String::new() });
    }

    #[test]
    fn a_daemon_has_a_replica_on_each_node_that_is_there() {
        let mut sample = Sample::with(&NODES, &daemon(&NODES[..2], false));
        assert_eq!(settle(&mut sample), "0 on n1, 1 on n2");
        sample.apply(&daemon(&NODES, false));
        assert_eq!(settle(&mut sample), "0 on n1, 1 on n2, 2 on n3");
        lease(&mut sample, "n1", true);
        assert_eq!(settle(&mut sample), "0 on n1, 1 on n2, 2 on n3", "it may still run there");
        assert_eq!(own(&sample), [1, 2]);
        lease(&mut sample, "n1", false);
        assert_eq!(own(&sample), [0, 1, 2]);
        let remove = |action| Command::Node { at: time(0), node: name("n1"), action };
        sample.done(remove(NodeAction::ForceRemove));
        assert_eq!(settle(&mut sample), "1 on n2, 2 on n3");
        sample.apply(&daemon(&NODES[1..], false));
        assert_eq!(settle(&mut sample), "1 on n2, 2 on n3");
    }

    #[test]
    fn a_daemon_with_volumes_has_the_same_replica_again_on_a_node_that_returns() {
        let mut sample = Sample::with(&NODES, &daemon(&NODES, true));
        assert_eq!(settle(&mut sample), "0 on n1, 1 on n2, 2 on n3");
        for node in ["n1", "n2"] {
            sample.done(Command::Node { at: time(0), node: name(node), action: NodeAction::Drain });
            lease(&mut sample, node, true);
        }
        assert_eq!(settle(&mut sample), "2 on n3");
        lease(&mut sample, "n2", false);
        sample.done(Command::Node { at: time(0), node: name("n2"), action: NodeAction::Uncordon });
        assert_eq!(settle(&mut sample), "1 on n2, 2 on n3");
        // The index of a node that is no longer declared stays with its data.
        sample.register("n4", "10.0.0.4");
        sample.apply(&daemon(&["n2", "n3", "n4"], true));
        assert_eq!(settle(&mut sample), "1 on n2, 2 on n3, 3 on n4");
    }
}
