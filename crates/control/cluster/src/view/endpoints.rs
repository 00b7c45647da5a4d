use std::collections::BTreeMap;

use icefield_api::Endpoints;
use icefield_placement::{Assignment, ReplicaId};
use icefield_plan::Endpoint;
use icefield_spec::{Name, ReplicaIndex, Revision, ServiceName, Spec, Unit};

use super::weights::set_endpoint_weights;
use crate::State;
use crate::observe::{Observations, is_healthy};

/// Returns the endpoints of `service`: one for each replica that serves. Replicas that a blue/green rollout hides are
/// omitted: new ones until the switch, and old ones after it.
///
/// A replica also counts as serving until its node's first heartbeat, so that a new leader does not remove working endpoints. Replicas that
/// a rollout has just placed there may still be starting, so they are omitted if the service can spare them.
pub fn endpoints(state: &State, seen: &Observations, service: &ServiceName) -> Endpoints {
    Endpoints::new(serving(state, seen, service))
}

fn serving(state: &State, seen: &Observations, service: &ServiceName) -> Vec<Endpoint> {
    if let Some(kept) = kept_after_restore(state, seen, service) {
        return without_standbys(seen, service, kept);
    }
    if seen.is_delisted(service) || state.is_asleep(service) {
        return Vec::new();
    }
    let record = state.services.get(service);
    let listed = |serves: fn(&State, &Observations, &ReplicaId, &Assignment) -> bool| {
        state.placed.placement().service(service.as_str()).filter(move |(index, assignment)| {
            let is_hidden = record.is_some_and(|record| record.rollout.is_hidden(*index));
            !is_hidden && serves(state, seen, &ReplicaId::new(service.clone(), *index), assignment)
        })
    };
    let endpoint = |(index, assignment): (ReplicaIndex, &Assignment)| {
        let unit = record.and_then(|record| record.units.get(&assignment.revision)).map(|planned| &*planned.unit);
        endpoint(state, &ReplicaId::new(service.clone(), index), unit, &assignment.node, &assignment.ports)
    };
    let mut all = without_standbys(seen, service, listed(serves).filter_map(endpoint).collect());
    if all.is_empty() {
        all = without_standbys(seen, service, listed(may_still_serve).filter_map(endpoint).collect());
    }
    let declared = state.spec.as_ref().and_then(|spec| spec.services.get(service)).filter(|declared| !declared.daemon);
    if let Some((rollout, declared)) = record.map(|record| &record.rollout).zip(declared) {
        let may_be_starting = |endpoint: &Endpoint| {
            let is_new = rollout.surge.contains(&endpoint.index) || rollout.advanced.contains(&endpoint.index);
            is_new && seen.node(endpoint.node.as_str()).is_none()
        };
        let needed = declared.replicas.saturating_sub(declared.update.unavailable()).max(1);
        if all.iter().filter(|endpoint| !may_be_starting(endpoint)).count() >= needed as usize {
            all.retain(|endpoint| !may_be_starting(endpoint));
        }
    }
    set_endpoint_weights(state, service, &mut all);
    all
}

/// Keeps the replicas that pass their `active` check. If there are none, keeps those without a verdict: they have no such check, or
/// their agent or the leader has just started.
fn without_standbys(seen: &Observations, service: &ServiceName, mut endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
    let verdict = |endpoint: &Endpoint| {
        seen.report(endpoint.node.as_str(), &ReplicaId::new(service.clone(), endpoint.index))?.active
    };
    if let Some(has_active) = endpoints.iter().filter_map(verdict).max() {
        endpoints.retain(|endpoint| verdict(endpoint) == has_active.then_some(true));
    }
    endpoints
}

/// Returns the host and the number of a replica's port, ready or not. A public port is given on the node, where outsiders reach it.
pub fn port_address(state: &State, replica: &ReplicaId, port: &Name) -> Option<(String, u16)> {
    let assignment = state.placed.get(replica)?;
    let private = state.placed_unit(replica).filter(|unit| !unit.is_public(port));
    let endpoint = endpoint(state, replica, private, &assignment.node, &assignment.ports)?;
    Some((endpoint.address, *endpoint.ports.get(port)?))
}

/// Returns the address at which plain programs and proxies reach a replica that has `host_ports` on `node`.
fn endpoint(
    state: &State,
    replica: &ReplicaId,
    unit: Option<&Unit>,
    node: &Name,
    host_ports: &BTreeMap<Name, u16>,
) -> Option<Endpoint> {
    let record = state.nodes.get(node)?;
    let mut endpoint = Endpoint {
        index: replica.index,
        node: node.clone(),
        address: record.address.clone(),
        ports: host_ports.clone(),
        protocols: unit.map(Unit::port_protocols).unwrap_or_default(),
        zone: None,
        weight: None,
    };
    // The mesh connects to the proxy on the replica's node.
    let is_routed =
        !record.link.user_mode && state.spec.as_ref().is_none_or(|spec| spec.mesh_member(&replica.service).is_none());
    if is_routed && let Some((ip, unit)) = state.network.replica_address(record, replica).zip(unit) {
        endpoint.address = ip.to_string();
        endpoint.ports = unit.listen_ports(host_ports);
    } else if record.link.behind_nat
        && let Some(subnet) = state.network.subnet(record)
    {
        endpoint.address = subnet.addr().to_string();
    }
    Some(endpoint)
}

/// Returns the endpoints of a stateful service while the cluster recovers from a restore; `None` if no node has reported one of its
/// replicas. They run where and how the nodes say, which the placement may not know.
fn kept_after_restore(state: &State, seen: &Observations, service: &ServiceName) -> Option<Vec<Endpoint>> {
    state.recovery?;
    // A node cannot make itself an endpoint of a service without volumes.
    let record = state.services.get(service)?;
    let unit = &record.units.values().find(|planned| !planned.unit.volumes.is_empty())?.unit;
    let replicas = seen.inventories().flat_map(|(node, inventory)| {
        inventory.replicas.iter().filter(|(id, _)| id.service == *service).map(move |(id, kept)| (node, id, kept))
    });
    let mut replicas = replicas.peekable();
    replicas.peek()?;
    let healthy = replicas.filter(|(node, id, _)| seen.report(node.as_str(), id).is_some_and(is_healthy));
    let mut endpoints: Vec<Endpoint> = healthy
        .filter(|(node, ..)| state.nodes.get(*node).is_some_and(|record| !record.lost))
        .filter_map(|(node, id, kept)| endpoint(state, id, Some(unit), node, &kept.ports))
        .collect();
    endpoints.sort_by_key(|endpoint| endpoint.index);
    // Two nodes with one replica have different data, and clients must not write to both.
    let is_unique = |index| endpoints.iter().filter(|endpoint| endpoint.index == index).count() == 1;
    Some(endpoints.iter().filter(|endpoint| is_unique(endpoint.index)).cloned().collect())
}

/// Returns the endpoints of every service; see [`endpoints`].
pub fn all_endpoints(state: &State, seen: &Observations) -> BTreeMap<ServiceName, Vec<Endpoint>> {
    state.services.keys().map(|service| (service.clone(), serving(state, seen, service))).collect()
}

/// Returns true if every node that has replicas and is not lost has sent this server a heartbeat.
pub fn has_reported(state: &State, seen: &Observations) -> bool {
    state
        .placed
        .nodes()
        .all(|node| seen.node(node.as_str()).is_some() || state.nodes.get(node).is_none_or(|record| record.lost))
}

/// Returns the endpoints that differ from the revisions that an agent knows. They are sent in the response to its heartbeat.
pub fn changed_endpoints(
    state: &State,
    seen: &Observations,
    node: &Name,
    known: &BTreeMap<ServiceName, Option<Revision>>,
) -> BTreeMap<ServiceName, Endpoints> {
    // Only proxies use zones.
    let zones = state.spec.as_deref().filter(|spec| !known.is_empty() && has_proxy(state, spec, node));
    let all = known.iter().map(|(service, revision)| {
        let mut endpoints = serving(state, seen, service);
        for endpoint in &mut endpoints {
            let node = zones.and_then(|spec| spec.fleet_node(endpoint.node.as_str()));
            endpoint.zone = node.and_then(|node| node.machine.labels.get(Endpoint::ZONE).cloned());
        }
        (service, revision, Endpoints::new(endpoints))
    });
    let changed = all.filter(|(_, revision, endpoints)| **revision != Some(endpoints.revision));
    changed.map(|(service, _, endpoints)| (service.clone(), endpoints)).collect()
}

fn has_proxy(state: &State, spec: &Spec, node: &Name) -> bool {
    let mut services = state.placed.on_node(node.as_str()).filter_map(|(id, _)| spec.services.get(&id.service));
    services.any(|service| service.unit.run.is_proxy())
}

/// Returns true if a replica on a lost node was healthy when its agent last reported. Replicas outlive their agent, so it may well
/// serve, and a service without another endpoint loses nothing by trying. Singletons are killed when the lease expires.
fn may_still_serve(state: &State, seen: &Observations, replica: &ReplicaId, assignment: &Assignment) -> bool {
    let node = assignment.node.as_str();
    if state.nodes.get(node).is_none_or(|record| !record.lost || record.removed) || state.is_singleton(replica) {
        return false;
    }
    let Some(observed) = seen.node(node) else { return may_have_started(state, seen, replica) };
    !observed.leaving
        && seen.report(node, replica).is_some_and(is_healthy)
        && state.has_endpoint_in(replica, node, observed.generation)
}

/// Returns false if this leader has assigned the replica's endpoint itself, so that only a report can show that it is in use.
fn may_have_started(state: &State, seen: &Observations, replica: &ReplicaId) -> bool {
    let decision = state.placed.decision(replica);
    decision.is_some_and(|decision| decision.endpoint_since.is_none() || decision.at <= seen.since())
}

fn serves(state: &State, seen: &Observations, replica: &ReplicaId, assignment: &Assignment) -> bool {
    let node = assignment.node.as_str();
    if state.nodes.get(node).is_none_or(|record| record.lost) {
        return false;
    }
    let Some(observed) = seen.node(node) else { return may_have_started(state, seen, replica) };
    let report = seen.report(node, replica);
    report.is_some_and(|report| is_healthy(report) && report.revision == assignment.revision)
        && state.has_endpoint_in(replica, node, observed.generation)
}

#[cfg(test)]
mod tests {
    use icefield_api::{Heartbeat, ReplicaState};
    use icefield_placement::{Change, ChangeKind};

    use super::*;
    use crate::Command;
    use crate::observe::sample::{heartbeat, report};
    use crate::state::sample::{Sample, assignment, name, replica, spec, time};

    fn indexes(sample: &Sample, seen: &Observations) -> Vec<u32> {
        endpoints(&sample.state, seen, &name("web")).endpoints.iter().map(|endpoint| endpoint.index.get()).collect()
    }

    #[test]
    fn endpoints_list_the_serving_replicas() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 3)]));
        for (text, node) in [("web/0", "n1"), ("web/1", "n1"), ("web/2", "n2")] {
            sample.place(text, node);
        }
        let mut seen = Observations::new(time(0));
        assert_eq!(indexes(&sample, &seen), [0, 1, 2], "a new leader takes nothing away");
        let mut message =
            vec![report("web/0", "a", ReplicaState::Healthy, 0), report("web/1", "a", ReplicaState::Failed, 0)];
        seen.heartbeat(&name("n1"), heartbeat(message.clone()), time(1));
        assert_eq!(indexes(&sample, &seen), [0, 2]);
        sample.done(Command::Lease { at: time(0), node: name("n2"), lost: true, reason: String::new() });
        assert_eq!(indexes(&sample, &seen), [0]);
        message[0] = report("web/0", "b", ReplicaState::Healthy, 0);
        seen.heartbeat(&name("n1"), heartbeat(message), time(2));
        assert_eq!(
            indexes(&sample, &seen),
            [2],
            "another revision is about to go, so the silent node is the last hope"
        );
    }

    #[test]
    fn a_new_port_is_listed_only_after_a_report_from_a_generation_that_has_it() {
        let on =
            |node, port| Assignment { ports: BTreeMap::from([(name("http"), port)]).into(), ..assignment(node, "a") };
        let change = |sample: &mut Sample, kind| {
            let changes = vec![Change { replica: replica("web/0"), kind, reason: String::new() }];
            sample.done(Command::Place { at: time(1), seen: sample.state.version, changes });
        };
        let report_healthy = |sample: &Sample, seen: &mut Observations| {
            let healthy = heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 0)]);
            let generation = sample.state.nodes["n1"].generation;
            seen.heartbeat(&name("n1"), Heartbeat { generation, ..healthy }, time(2));
        };
        for steps in [
            vec![ChangeKind::Replace { to: on("n1", 20_000) }],
            vec![ChangeKind::Remove { from: name("n1") }, ChangeKind::Place { to: on("n1", 20_000) }],
            vec![
                ChangeKind::Move { from: name("n1"), to: on("n2", 20_001) },
                ChangeKind::Move { from: name("n2"), to: on("n1", 20_000) },
            ],
        ] {
            let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 1), ("api", "a", 1)]));
            let mut seen = Observations::new(time(0));
            change(&mut sample, ChangeKind::Place { to: on("n1", 20_001) });
            assert!(indexes(&sample, &seen).is_empty(), "the node has not reported");
            assert_eq!(indexes(&sample, &Observations::new(time(5))), [0], "a new leader takes nothing away");
            report_healthy(&sample, &mut seen);
            sample.place("api/0", "n1");
            assert_eq!(indexes(&sample, &seen), [0], "another replica's change does not matter");
            for step in steps {
                change(&mut sample, step);
            }
            for lost in [true, false] {
                sample.done(Command::Lease { at: time(2), node: name("n1"), lost, reason: String::new() });
                assert!(indexes(&sample, &seen).is_empty(), "lost: {lost}");
            }
            seen.take_changed_services(&sample.state, &sample.state);
            report_healthy(&sample, &mut seen);
            assert_eq!(indexes(&sample, &seen), [0]);
            assert_eq!(seen.take_changed_services(&sample.state, &sample.state), Some([name("web")].into()));
        }
    }

    #[test]
    fn endpoints_follow_the_active_replica() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2)]));
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        let mut seen = Observations::new(time(0));
        for (node, replica, active, expected) in [
            ("n1", "web/0", Some(true), vec![0]),
            ("n2", "web/1", Some(false), vec![0]),
            // The agent has restarted.
            ("n1", "web/0", None, vec![0]),
            ("n1", "web/0", Some(false), vec![]),
            ("n2", "web/1", Some(true), vec![1]),
        ] {
            let mut report = report(replica, "a", ReplicaState::Healthy, 0);
            report.active = active;
            seen.heartbeat(&name(node), heartbeat(vec![report]), time(1));
            assert_eq!(indexes(&sample, &seen), expected, "{replica}: {active:?}");
        }
    }

    #[test]
    fn a_new_leader_does_not_assume_that_the_replicas_of_a_rollout_have_started() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 3)]));
        for (text, node) in [("web/0", "n1"), ("web/1", "n1"), ("web/2", "n2")] {
            sample.place(text, node);
        }
        let advance = |sample: &mut Sample, count| {
            sample.state.services.get_mut("web").unwrap().rollout.advanced = ReplicaIndex::first(count).collect();
        };
        let mut seen = Observations::new(time(0));
        advance(&mut sample, 1);
        assert_eq!(indexes(&sample, &seen), [1, 2]);
        advance(&mut sample, 2);
        assert_eq!(indexes(&sample, &seen), [0, 1, 2], "it cannot spare two");
        advance(&mut sample, 1);
        seen.heartbeat(&name("n1"), heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 0)]), time(1));
        assert_eq!(indexes(&sample, &seen), [0, 2]);
    }

    #[test]
    fn an_agent_receives_only_changed_endpoints() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 1)]));
        sample.place("web/0", "n1");
        let seen = Observations::new(time(0));
        let known = BTreeMap::from([(name("web"), None), (name("gone"), None)]);
        let reported = changed_endpoints(&sample.state, &seen, &name("n1"), &known);
        assert_eq!(reported["web"].endpoints.len(), 1);
        assert!(reported["gone"].endpoints.is_empty());
        let known = reported.into_iter().map(|(service, endpoints)| (service, Some(endpoints.revision))).collect();
        assert!(changed_endpoints(&sample.state, &seen, &name("n1"), &known).is_empty());
    }
}
