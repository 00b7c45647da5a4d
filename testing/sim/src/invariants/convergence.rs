//! Soon after the last fault, everything is as declared: all servers have the same state, every declared replica is
//! healthy on its node, and nothing else runs.

use std::collections::BTreeMap;

use icefield_api::{RolloutState, StateVersion};
use icefield_cluster::State;
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ReplicaIndex, Revision};

use crate::system::SystemView;

pub(crate) const NAME: &str = "the cluster converges";

/// The processes on one node: the replica, its revision, and whether it is healthy.
pub(crate) type Running = (Name, Vec<(ReplicaId, Revision, bool)>);

/// Returns an error that describes the first difference from the spec. `versions` has the version of each
/// server's state; `systems` has for each node the state of its system, and the time since its last contact in
/// milliseconds.
pub(crate) fn check(
    state: &State,
    versions: &[StateVersion],
    running: &[Running],
    systems: &[(Name, SystemView, u64)],
) -> Result<(), String> {
    if let Some(version) = versions.iter().find(|version| **version != state.version) {
        return Err(format!("a server has version {version}, and the leader {}", state.version));
    }
    let Some(spec) = &state.spec else { return Err("there is no spec".into()) };
    let mut wanted: BTreeMap<ReplicaId, Revision> = BTreeMap::new();
    for (name, service) in &spec.services {
        let record = state.services.get(name).ok_or_else(|| format!("service {name} is not known"))?;
        if record.rollout.state != RolloutState::Done || record.target != service.revision() {
            return Err(format!("the rollout of {name} is {:?}: {}", record.rollout.state, record.rollout.message));
        }
        let own = record.own.clone().unwrap_or_else(|| ReplicaIndex::first(service.replicas).collect());
        if own.len() != service.replicas as usize {
            return Err(format!("{name} has {} replicas of its own, and declares {}", own.len(), service.replicas));
        }
        wanted.extend(own.into_iter().map(|index| (ReplicaId::new(name.clone(), index), record.target)));
    }
    for (name, job) in &spec.jobs {
        if state.jobs.get(name).and_then(|record| record.succeeded) != Some(job.revision()) {
            return Err(format!("the job {name} has not succeeded"));
        }
    }
    for (name, base) in &spec.bases {
        let record = state.bases.get(name).ok_or_else(|| format!("base {name} is not known"))?;
        if record.rollout.state != RolloutState::Done || Some(&record.target) != base.system.as_ref() {
            return Err(format!(
                "the rollout of base {name} is {:?}: {}",
                record.rollout.state, record.rollout.message
            ));
        }
    }
    for (node, view, _) in systems {
        let base = spec.nodes.get(node).and_then(|node| node.machine.base.as_ref());
        let declared = base.and_then(|base| spec.bases.get(base)).and_then(|base| base.system.as_ref());
        if !view.is_active || declared != Some(&view.running) {
            return Err(format!("{node} runs {}, and is not done", view.running.short()));
        }
        if state.nodes.get(node).is_none_or(|node| node.draining) {
            return Err(format!("{node} is still draining"));
        }
    }
    for (node, replicas) in running {
        if state.nodes.get(node).is_none_or(|record| record.lost) {
            return Err(format!("node {node} is lost"));
        }
        for (replica, revision, well) in replicas {
            let placed = state.placed.get(replica).is_some_and(|assignment| assignment.node == *node);
            if !placed || !well || wanted.remove(replica) != Some(*revision) {
                return Err(format!("{replica} on {node} is not in its desired state"));
            }
        }
    }
    match wanted.keys().next() {
        Some(replica) => Err(format!("{replica} does not run")),
        None => Ok(()),
    }
}
