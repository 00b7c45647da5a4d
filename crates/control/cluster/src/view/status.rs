use std::collections::BTreeSet;

use icefield_api::{HoldStatus, SCHEMA, ServerStatus, ServiceStatus, Status};
use icefield_spec::ServiceName;

use super::base::bases;
use super::conditions::{conditions, service_conditions};
use super::job_status::job_statuses;
use super::node_status::nodes;
use super::orphan_replicas::orphan_replicas;
use super::service_status::service_status;
use crate::State;
use crate::observe::Observations;
use crate::reconcile::DesiredReplicas;
use crate::state::Rebalance;

/// The servers, as known to the responding server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The URL of the responding server.
    pub api: String,
    /// The name of the leader, if there is one.
    pub leader: Option<String>,
    /// All servers.
    pub servers: Vec<ServerStatus>,
}

/// Returns the index of [`status`] without building the rest.
///
/// Within one leader's term, it increases with every change of the status, whether replicated or observed. A new leader's index is higher
/// than all earlier ones.
pub fn status_index(state: &State, seen: &Observations) -> u64 {
    state.version.get() + seen.index()
}

/// Returns the cluster's status; see [`status_index`].
pub fn status(state: &State, seen: &Observations, group: Group) -> Status {
    let spec = state.spec.as_deref();
    let orphan_replicas = orphan_replicas(state, seen);
    let left = orphan_replicas.keys().copied().filter(|name| !state.jobs.contains_key(*name));
    let names: BTreeSet<&ServiceName> = state.services.keys().chain(left).collect();
    let wanted = DesiredReplicas::new(state);
    let service = |name: &ServiceName| {
        let orphan_replicas = orphan_replicas.get(name).map_or(&[][..], Vec::as_slice);
        service_status(state, seen, &wanted, name, orphan_replicas)
    };
    let status = Status {
        schema: SCHEMA,
        index: status_index(state, seen),
        cluster: spec.map(|spec| spec.cluster.clone()),
        api: group.api,
        leader: group.leader,
        revision: state.history.back().map(|entry| entry.revision),
        servers: group.servers,
        conditions: Vec::new(),
        silences: state.silences_at(seen.last_tick()).cloned().collect(),
        rebalance: state.rebalance.as_ref().map(Rebalance::status),
        reservations: state.reservations.held().cloned().collect(),
        hold: hold(seen),
        services: names.into_iter().filter_map(service).collect(),
        jobs: job_statuses(state, Some(seen)),
        cluster_backup: state.cluster_backup.as_ref().map(|record| record.status.clone()),
        backups: super::backups::backups_in_use(state),
        standbys: super::standbys::standbys(state, seen),
        bases: bases(state, seen),
        nodes: nodes(state, seen),
        declared_by: spec.map(|spec| spec.declared_by.clone()).unwrap_or_default(),
        stale: None,
    };
    let of_services = status.services.iter().flat_map(|service| service_conditions(state, seen, service));
    Status { conditions: conditions(state, seen, &(&status).into(), of_services), ..status }
}

/// Returns the status of some services, without replicas that are left over on other nodes. Those that do not exist are omitted.
pub fn services<'a>(
    state: &State,
    seen: &Observations,
    names: impl IntoIterator<Item = &'a ServiceName>,
) -> Vec<ServiceStatus> {
    let names: Vec<&ServiceName> = names.into_iter().collect();
    // A rollout that waits for other services counts their replicas, too.
    let is_needed = |daemon: &ServiceName| {
        let waits =
            |name: &ServiceName| state.spec.as_ref()?.services.get(name).map(|service| !service.after.is_empty());
        names.iter().any(|name| *name == daemon || waits(name) == Some(true))
    };
    let wanted = DesiredReplicas::of(state, is_needed);
    names.into_iter().filter_map(|name| service_status(state, seen, &wanted, name, &[])).collect()
}

/// Returns the nodes whose failover is held because of a suspected network partition; `None` if there are none.
fn hold(seen: &Observations) -> Option<HoldStatus> {
    let health = seen.health();
    let since = *health.held.values().min()?;
    Some(HoldStatus { nodes: health.held.keys().cloned().collect(), since, until: health.held_until })
}

#[cfg(test)]
mod tests {
    use icefield_api::{NodeAction, NodeState, ReplicaState, RolloutState};
    use icefield_plan::GenerationNumber;

    use super::*;
    use crate::Command;
    use crate::observe::sample::{heartbeat, report};
    use crate::reconcile::{Config, Reconciler};
    use crate::state::RolloutStep;
    use crate::state::sample::{Sample, name, revision, spec, time};

    fn group() -> Group {
        Group { api: "http://127.0.0.1:7000".into(), leader: Some("s1".into()), servers: Vec::new() }
    }

    fn look(sample: &Sample, seen: &Observations) -> Status {
        status(&sample.state, seen, group())
    }

    /// Returns a cluster with two replicas of "web" on two nodes, of which the first is reported healthy.
    fn half_there() -> (Sample, Observations) {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2", "n3"], &[("web", "a", 2)]));
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        let mut seen = Observations::new(time(1_000));
        seen.heartbeat(&name("n1"), heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 0)]), time(1_100));
        (sample, seen)
    }

    #[test]
    fn status_is_empty_before_the_first_apply() {
        let sample = Sample::default();
        let status = look(&sample, &Observations::new(time(7)));
        assert_eq!((status.index, status.cluster, status.revision), (7, None, None));
        assert!(status.services.is_empty() && status.nodes.is_empty());
    }

    #[test]
    fn counts_what_is_reported_from_the_right_node() {
        let (mut sample, mut seen) = half_there();
        // A report of web/1 from another node is about a process that it has not stopped yet.
        seen.heartbeat(
            &name("n1"),
            heartbeat(vec![
                report("web/0", "a", ReplicaState::Healthy, 0),
                report("web/1", "a", ReplicaState::Healthy, 0),
            ]),
            time(1_200),
        );
        let web = look(&sample, &seen).services.remove(0);
        assert_eq!((web.desired, web.running, web.healthy, web.updated), (2, 1, 1, 1));
        let rows: Vec<_> =
            web.replicas.iter().map(|row| (row.index.get(), row.node.clone().unwrap(), row.state)).collect();
        assert_eq!(
            rows,
            [
                (0, name("n1"), ReplicaState::Healthy),
                (1, name("n2"), ReplicaState::Unknown),
                (1, name("n1"), ReplicaState::Stopping),
            ]
        );
        assert_eq!(web.replicas[1].message.as_deref(), Some("no heartbeat from n2 since the leader election"));
        let rollout = web.rollout.unwrap();
        assert_eq!(
            (rollout.state, rollout.message.as_str()),
            (RolloutState::Progressing, "waiting for web/1 (pending)")
        );
        sample.apply(&spec(&["n1", "n2"], &[]));
        for text in ["web/0", "web/1"] {
            sample.remove(text);
        }
        let web = look(&sample, &seen).services.remove(0);
        assert_eq!((web.desired, web.running, web.revision), (0, 0, revision("a")));
        assert_eq!(web.replicas.len(), 2, "what is still to stop is shown though the service is gone");
    }

    #[test]
    fn shows_each_node_with_what_it_gives() {
        let (mut sample, seen) = half_there();
        sample.register("stray", "10.0.0.9");
        sample.done(Command::Node { at: time(0), node: name("n1"), action: NodeAction::Drain });
        sample.done(Command::Lease { at: time(0), node: name("n2"), lost: true, reason: String::new() });
        let nodes = look(&sample, &seen).nodes;
        let states: Vec<_> = nodes.iter().map(|node| (node.name.as_str(), node.state)).collect();
        assert_eq!(
            states,
            [
                ("n1", NodeState::Draining),
                ("n2", NodeState::Lost),
                ("n3", NodeState::Joining),
                ("stray", NodeState::Undeclared),
            ]
        );
        assert_eq!((nodes[0].replicas, nodes[0].cpu_used.to_string().as_str()), (1, "100m"));
        assert_eq!((nodes[0].generation, nodes[0].applied), (GenerationNumber::new(2), Some(GenerationNumber::new(1))));
        assert_eq!(
            (nodes[2].generation, nodes[2].applied, nodes[2].address.as_deref()),
            (GenerationNumber::NONE, None, None)
        );
        sample.done(Command::Lease { at: time(0), node: name("stray"), lost: true, reason: String::new() });
        assert_eq!(look(&sample, &seen).nodes.len(), 3, "a node that is neither declared nor there is none");
    }

    #[test]
    fn says_why_a_replica_is_pending() {
        for (action, why) in [(NodeAction::Cordon, "cordoned"), (NodeAction::Drain, "draining")] {
            let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 1)]));
            sample.done(Command::Node { at: time(0), node: name("n1"), action });
            let mut seen = Observations::new(time(0));
            seen.heartbeat(&name("n1"), heartbeat(vec![]), time(1));
            let before = look(&sample, &seen).index;
            assert!(Reconciler::new().reconcile(&sample.state, &mut seen, &Config::default(), time(2)).is_empty());
            let status = look(&sample, &seen);
            assert!(status.index > before);
            let message = status.services[0].replicas[0].message.clone().unwrap();
            assert!(message.starts_with("fits on no node: ") && message.contains(why), "{message}");
        }
    }

    #[test]
    fn the_index_rises_with_the_state_and_with_what_is_seen() {
        let (mut sample, mut seen) = half_there();
        let mut last = look(&sample, &seen).index;
        let mut rises = |status: Status| {
            assert!(status.index > last);
            last = status.index;
        };
        seen.heartbeat(&name("n2"), heartbeat(vec![report("web/1", "a", ReplicaState::Healthy, 0)]), time(1_100));
        rises(look(&sample, &seen));
        sample.step("a", RolloutStep::Finish);
        rises(look(&sample, &seen));
        let seen = Observations::new(time(9_000));
        rises(look(&sample, &seen));
    }
}
