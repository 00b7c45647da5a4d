use icefield_api::{RolloutState, RunOutcome};
use icefield_placement::ReplicaId;
use icefield_spec::{Dependency, Revision, ServiceName, Unit};

use crate::State;
use crate::observe::{Observations, is_healthy};

/// A dependency that is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UnmetDependency {
    /// The named dependency is not ready yet.
    Waits(String),
    /// The dependency has failed and needs manual intervention, as the message describes.
    Failed(String),
}

impl UnmetDependency {
    /// Returns the status message of the dependent service or job.
    pub(crate) fn status_message(&self) -> String {
        match self {
            Self::Waits(what) => format!("waiting for {what}"),
            Self::Failed(why) => format!("cannot start: {why}"),
        }
    }
}

/// Returns a dependency in `after` that is not ready, preferably one that has failed; `None` if all are ready.
pub(crate) fn unmet(state: &State, after: &[Dependency]) -> Option<UnmetDependency> {
    let mut waits = None;
    for dependency in after {
        let unmet = match dependency {
            Dependency::Service(name) => service(state, name),
            Dependency::Job(name) => job(state, name),
        };
        match unmet {
            Some(UnmetDependency::Failed(reason)) => return Some(UnmetDependency::Failed(reason)),
            Some(UnmetDependency::Waits(what)) => {
                waits.get_or_insert(what);
            }
            None => {}
        }
    }
    waits.map(UnmetDependency::Waits)
}

/// Returns a healthy replica of a service that `user` uses, if it does not accept the current versions of a secret of `unit` yet. Other
/// replicas read them when they start.
pub(super) fn unaccepted_secret(
    state: &State,
    seen: &Observations,
    user: &ServiceName,
    unit: &Unit,
) -> Option<UnmetDependency> {
    let spec = state.spec.as_deref()?;
    let used = unit.peers().into_iter().filter_map(|used| spec.find_service(&used, user.namespace()).ok());
    used.filter(|name| name.namespace() == user.namespace()).find_map(|name| {
        let record = state.services.get(name)?;
        record.units.iter().find_map(|(revision, planned)| {
            let secret = planned.unit.live_secrets().find(|secret| unit.secrets.contains_key(*secret))?;
            let current = Revision::of(&state.live_versions(name, &planned.unit));
            state.placed.placement().service(name.as_str()).find_map(|(index, assignment)| {
                let replica = ReplicaId::new(name.clone(), index);
                state.nodes.get(&assignment.node).filter(|node| !node.lost)?;
                let report = seen.report(assignment.node.as_str(), &replica)?;
                (report.revision == *revision && is_healthy(report) && report.secret_versions != Some(current))
                    .then(|| UnmetDependency::Waits(format!("{replica} to accept the new version of {secret}")))
            })
        })
    })
}

/// Checks a service, which is ready when the rollout to its declared revision is done.
fn service(state: &State, name: &ServiceName) -> Option<UnmetDependency> {
    let declared = state.spec.as_ref().and_then(|spec| spec.services.get(name));
    let Some((record, declared)) = state.services.get(name).zip(declared) else {
        return Some(UnmetDependency::Failed(format!("service {name} not found")));
    };
    let done = record.rollout.state == RolloutState::Done && record.rollout.to == declared.revision();
    let waits = match record.rollout.state {
        _ if done => return None,
        RolloutState::Failed | RolloutState::RolledBack | RolloutState::RollingBack => {
            format!("service {name}, whose rollout has failed")
        }
        _ => format!("service {name}"),
    };
    Some(UnmetDependency::Waits(waits))
}

/// Checks a job, which is ready when its declared revision has succeeded.
fn job(state: &State, name: &ServiceName) -> Option<UnmetDependency> {
    let Some(record) = state.jobs.get(name) else { return Some(UnmetDependency::Waits(format!("job {name}"))) };
    if record.is_done() {
        return None;
    }
    if let Some(run) = record.failure() {
        return Some(UnmetDependency::Failed(format!("job {name} {}: {}", RunOutcome::Failed, run.message)));
    }
    Some(UnmetDependency::Waits(format!("job {name}")))
}
