//! The disruption budget: how many replicas of a service planned work may stop.
//!
//! Drains, reboots, restarts, reloads, resizes, moves and exports all ask [`DisruptionBudget`]. A rollout has the same limit and the same view of each replica,
//! but also counts its surge replicas (`rollouts::view`).

use std::collections::BTreeMap;

use icefield_api::DisruptionWait;
use icefield_placement::ReplicaId;
use icefield_spec::{ServiceName, Timestamp};

use super::desired_replicas::DesiredReplicas;
use super::replica_view::{ReplicaHealth, ReplicaView};
use crate::State;
use crate::observe::Observations;

/// The stops that one decision may still make.
#[derive(Debug)]
pub(crate) struct DisruptionBudget<'a> {
    state: &'a State,
    seen: &'a Observations,
    wanted: &'a DesiredReplicas,
    now: Timestamp,
    services: BTreeMap<ServiceName, Availability>,
}

#[derive(Debug, Default)]
struct Availability {
    replicas: usize,
    max_unavailable: usize,
    /// The replicas that are not ready, or that were chosen to stop, sorted.
    unavailable: Vec<ReplicaId>,
}

impl<'a> DisruptionBudget<'a> {
    pub(crate) fn new(state: &'a State, seen: &'a Observations, wanted: &'a DesiredReplicas, now: Timestamp) -> Self {
        Self { state, seen, wanted, now, services: BTreeMap::new() }
    }

    pub(super) fn view(&self, replica: &ReplicaId) -> ReplicaView<'a> {
        let service = self.state.spec.as_deref().and_then(|spec| spec.services.get(&replica.service));
        let healthy_for = service.map(|service| service.update.healthy_for).unwrap_or_default();
        ReplicaView::new(self.state, self.seen, replica.clone(), healthy_for, self.now)
    }

    fn availability(&mut self, name: &ServiceName) -> &mut Availability {
        if !self.services.contains_key(name) {
            let service = self.state.spec.as_deref().and_then(|spec| spec.services.get(name));
            let availability = service.zip(self.state.services.get(name)).map(|(service, record)| {
                let own = self.wanted.own(name, service, record);
                let is_unavailable = |replica: &ReplicaId| {
                    let view = self.view(replica);
                    let revision = view.assignment.map(|assignment| assignment.revision);
                    view.health != ReplicaHealth::Ready
                        || Some(record.desired_revision(replica.index, revision)) != revision
                };
                Availability {
                    replicas: own.len(),
                    max_unavailable: service.update.max_unavailable.max(1) as usize,
                    unavailable: own
                        .into_iter()
                        .map(|index| ReplicaId::new(name.clone(), index))
                        .filter(is_unavailable)
                        .collect(),
                }
            });
            self.services.insert(name.clone(), availability.unwrap_or_default());
        }
        self.services.entry(name.clone()).or_default()
    }

    /// Returns the number of a service's replicas that may stop now.
    pub(super) fn left(&mut self, name: &ServiceName) -> usize {
        let Availability { max_unavailable, unavailable, .. } = self.availability(name);
        max_unavailable.saturating_sub(unavailable.len())
    }

    /// Returns an error if a rollout of the service is taking steps. Work that would move its replicas waits for that.
    pub(super) fn check_no_rollout(&self, name: &ServiceName) -> Result<(), DisruptionWait> {
        match self.state.services.get(name).map(|record| &record.rollout) {
            Some(rollout) if rollout.is_in_progress() && !rollout.is_inactive() => Err(DisruptionWait::Rollout),
            _ => Ok(()),
        }
    }

    /// Returns the reason why `replica` cannot move, given that it cannot.
    pub(super) fn obstacle(&mut self, replica: &ReplicaId) -> DisruptionWait {
        self.check_no_rollout(&replica.service).err().unwrap_or_else(|| {
            let unavailable = self.availability(&replica.service).unavailable.first();
            DisruptionWait::Unavailable { replica: unavailable.unwrap_or(replica).clone() }
        })
    }

    /// Counts `replicas` as stopped, if all of them may stop now. They must be of one service.
    ///
    /// One that does not serve can always stop, unless it is a running member of a store, which the others may need to recover. All
    /// replicas of a service can stop together, because no wait would keep it available.
    pub(crate) fn take(&mut self, replicas: &[ReplicaId]) -> Result<(), DisruptionWait> {
        let is_down = |replica: &ReplicaId| {
            let view = self.view(replica);
            let is_member =
                self.state.store(&replica.service).is_some() && view.report.is_some_and(|report| report.pid.is_some());
            matches!(view.health, ReplicaHealth::Down | ReplicaHealth::Unplaced) && !is_member
        };
        let Some(serving) = replicas.iter().find(|replica| !is_down(replica)) else { return Ok(()) };
        let Availability { replicas: all, max_unavailable, unavailable } = self.availability(&serving.service);
        if replicas.len() < *all {
            if replicas.len() > *max_unavailable {
                return Err(DisruptionWait::TooMany);
            }
            let mut others = unavailable.iter().filter(|other| !replicas.contains(other));
            if let Some(replica) = others.nth(*max_unavailable - replicas.len()) {
                return Err(DisruptionWait::Unavailable { replica: replica.clone() });
            }
        }
        for replica in replicas {
            if let Err(position) = unavailable.binary_search(replica) {
                unavailable.insert(position, replica.clone());
            }
        }
        Ok(())
    }
}

/// Checks that `replica` may stop now, for work that its agent does on request.
///
/// # Errors
/// It has to wait.
pub fn check_stop(state: &State, seen: &Observations, replica: &ReplicaId) -> Result<(), DisruptionWait> {
    let wanted = DesiredReplicas::new(state);
    DisruptionBudget::new(state, seen, &wanted, seen.last_tick()).take(std::slice::from_ref(replica))
}

/// Groups replicas by their services.
pub(super) fn by_service(replicas: impl IntoIterator<Item = ReplicaId>) -> Vec<Vec<ReplicaId>> {
    let mut groups: BTreeMap<ServiceName, Vec<ReplicaId>> = BTreeMap::new();
    for replica in replicas {
        groups.entry(replica.service.clone()).or_default().push(replica);
    }
    groups.into_values().collect()
}
