use std::collections::BTreeSet;

use icefield_api::ReplicaState;
use icefield_pki::Identity;
use icefield_placement::{Change, ChangeKind, ReplicaId};
use icefield_spec::{Millis, Name, Timestamp};

use super::controllers::Pass;
use crate::observe::Observations;
use crate::{Command, State};

/// The time that a replica has to start on such a node before it goes elsewhere.
const START_TIMEOUT: Millis = Millis::new(5_000);

/// Evicts replicas that are not running from nodes that cannot start any: their disk is full, or their agent cannot read its config.
/// They were placed before that was known, or have exited since.
///
/// Replicas that cannot run elsewhere stay: those with a volume on the node, and those of daemons. So do attempts of
/// jobs, which would count as failed.
pub(super) fn due(pass: &mut Pass<'_>) -> Option<Command> {
    let Pass { state, seen, now, .. } = *pass;
    let blocking = state.node_conditions.all().iter().filter(|node_condition| node_condition.kind.blocks_starts());
    let nodes = blocking.filter_map(|node_condition| match &node_condition.machine {
        Identity::Node(node) => Some(node),
        Identity::Server(_) => None,
    });
    let nodes: BTreeSet<&Name> = nodes.collect();
    let changes: Vec<Change> = nodes.into_iter().flat_map(|node| stranded(state, seen, node, now)).collect();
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
    let cause = if state.node_conditions.has_full_disk(node) { "disk is full" } else { "agent cannot read its config" };
    replicas.map(move |replica| Change {
        replica: replica.clone(),
        kind: ChangeKind::Remove { from: node.clone() },
        reason: format!("cannot start on {node}, whose {cause}"),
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
