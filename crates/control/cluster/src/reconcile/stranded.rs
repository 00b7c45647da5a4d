use icefield_api::{NodeConditionKind, ReplicaState};
use icefield_pki::Identity;
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{Millis, Name, Timestamp};

use crate::observe::Observations;
use crate::{Command, State};

/// The time that a replica has to start on a node with a full disk before it goes elsewhere.
const START_TIMEOUT: Millis = Millis::new(5_000);

/// Evicts replicas that are not running from nodes with a full disk. They were placed before the disk was known to be full, or have exited
/// since, and cannot start without space.
///
/// Replicas that cannot run elsewhere stay: those with a volume on the node, and those of daemons. So do attempts of
/// jobs, which would count as failed.
pub(super) fn due(state: &State, seen: &Observations, now: Timestamp) -> Option<Command> {
    let full = state
        .node_conditions
        .all()
        .iter()
        .filter(|node_condition| matches!(node_condition.kind, NodeConditionKind::FullDisk(_)));
    let full = full.filter_map(|node_condition| match &node_condition.machine {
        Identity::Node(node) => Some(node),
        Identity::Server(_) => None,
    });
    let changes: Vec<Change> = full.flat_map(|node| stranded(state, seen, node, now)).collect();
    (!changes.is_empty()).then_some(Command::Place { at: now, seen: state.version, changes })
}

fn stranded<'a>(
    state: &'a State,
    seen: &'a Observations,
    node: &'a Name,
    now: Timestamp,
) -> impl Iterator<Item = Change> + 'a {
    // Nobody knows what runs on an unreachable node.
    let is_heard = seen.node(node.as_str()).is_some() && !seen.health().is_suspect(node.as_str());
    let replicas = state.placed.on_node(node.as_str()).map(|(replica, _)| replica).filter(move |_| is_heard);
    let replicas = replicas.filter(move |replica| can_leave(state, replica) && waits(state, seen, node, replica, now));
    replicas.map(move |replica| Change {
        replica: replica.clone(),
        kind: ChangeKind::Remove { from: node.clone() },
        reason: format!("cannot start on {node}, whose disk is full"),
    })
}

fn can_leave(state: &State, replica: &ReplicaId) -> bool {
    let service = state.spec.as_deref().and_then(|spec| spec.services.get(&replica.service));
    service.is_some_and(|service| !service.daemon) && state.pinned_to(replica).is_none()
}

/// Returns true if `replica` has been on `node` for a while and has no process.
fn waits(state: &State, seen: &Observations, node: &Name, replica: &ReplicaId, now: Timestamp) -> bool {
    let placed = state.placed.decision(replica).map_or(Timestamp::EPOCH, |decision| decision.at);
    let is_idle = match seen.report(node.as_str(), replica) {
        None => true,
        Some(report) => {
            let has_none =
                matches!(report.state, ReplicaState::Pending | ReplicaState::Starting | ReplicaState::Failed);
            has_none && report.pid.is_none() && seen.age(node.as_str(), report, now) >= START_TIMEOUT
        }
    };
    is_idle && now - placed >= START_TIMEOUT
}
