use icefield_api::{RolloutPhase, RolloutState};
use icefield_placement::ReplicaId;
use icefield_spec::{Dependency, Millis, ReplicaIndex, Service, ServiceName, Strategy, Timestamp, Unit, Update, Wait};

use crate::State;
use crate::observe::Observations;
use crate::reconcile::dependencies::{UnmetDependency, unaccepted_secret, unmet};
use crate::reconcile::desired_replicas::DesiredReplicas;
use crate::reconcile::replica_view::{ReplicaHealth, ReplicaView};
use crate::state::ServiceRecord;

/// A rollout that is not over, with everything that its next step depends on.
///
/// The placement needs no changes at this point. So a replica on no node fits on none, and one on a lost node cannot
/// run elsewhere.
///
/// The rules: a serving replica is taken down only within `max_unavailable`; any other can be replaced at once. A new replica counts as
/// serving after it has been healthy for long enough, which is longer for the first one of a revision. Replicas on an unreachable node
/// count as neither serving nor failed, because the node is to blame.
pub(super) struct RolloutView<'a> {
    pub(super) state: &'a State,
    pub(super) seen: &'a Observations,
    pub(super) wanted: &'a DesiredReplicas,
    pub(super) name: &'a ServiceName,
    pub(super) service: &'a Service,
    pub(super) record: &'a ServiceRecord,
    /// The service's regular replicas.
    pub(super) own: Vec<ReplicaView<'a>>,
    /// The surge replicas, which also serve traffic.
    pub(super) surge: Vec<ReplicaView<'a>>,
    /// The new (green) replicas of a blue/green rollout, which will replace the regular ones.
    pub(super) green: Vec<ReplicaView<'a>>,
    /// The time for which a new replica must be healthy at this point.
    pub(super) healthy_for: Millis,
    pub(super) now: Timestamp,
}

/// The state of a best-effort surge replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionalSurge<'a> {
    /// The surge replica is placed, or has not been scheduled yet.
    Possible,
    /// The surge replica is unschedulable, but may fit once the named service's rollout has finished.
    WaitsFor(&'a ServiceName),
    /// The surge replica is unschedulable, so replicas are replaced in place.
    NoCapacity,
}

impl<'a> RolloutView<'a> {
    /// Builds the view of a rollout. Returns `None` if it has finished.
    pub(super) fn new(
        state: &'a State,
        seen: &'a Observations,
        wanted: &'a DesiredReplicas,
        name: &'a ServiceName,
        service: &'a Service,
        record: &'a ServiceRecord,
        now: Timestamp,
    ) -> Option<Self> {
        if record.rollout.is_over() {
            return None;
        }
        // A rollback and a restart lead to a revision that has worked.
        let is_untried = record.rollout.state != RolloutState::RollingBack && record.good != Some(record.target);
        let view = |healthy_for| {
            let replica = |index| {
                let mut view = ReplicaView::new(state, seen, ReplicaId::new(name.clone(), index), healthy_for, now);
                // It gets traffic, but does not prove a revision.
                if is_untried && view.health == ReplicaHealth::Ready && view.unit_failures().is_some() {
                    view.health = ReplicaHealth::Healthy;
                }
                view
            };
            let own = wanted.own(name, service, record).into_iter().map(replica).collect();
            let surge = record.rollout.surge.iter().copied().map(replica).collect();
            let green = record.rollout.green.iter().copied().map(replica).collect();
            Self { state, seen, wanted, name, service, record, own, surge, green, healthy_for, now }
        };
        let Update { healthy_for, first_healthy_for, .. } = service.update;
        if is_untried && first_healthy_for > healthy_for {
            let strict = view(first_healthy_for);
            if !strict
                .own
                .iter()
                .chain(&strict.surge)
                .chain(&strict.green)
                .any(|replica| strict.is_ready_long_enough(replica))
            {
                return Some(strict);
            }
        }
        Some(view(healthy_for))
    }

    /// Returns the number of the service's regular replicas.
    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.own.len()).unwrap_or(u32::MAX)
    }

    /// Returns true if a replica has the target revision and, during a restart, a new process.
    pub(super) fn is_new(&self, replica: &ReplicaView<'_>) -> bool {
        let rollout = &self.record.rollout;
        let index = replica.id.index;
        let restarts = rollout.restart.is_some();
        let is_of_target = replica.assignment.is_some_and(|assignment| assignment.revision == self.record.target);
        is_of_target && (!restarts || rollout.is_extra(index) || rollout.advanced.contains(&index))
    }

    /// Returns true if a replica is new and was healthy for long enough.
    pub(super) fn is_ready_long_enough(&self, replica: &ReplicaView<'_>) -> bool {
        self.is_new(replica) && replica.health == ReplicaHealth::Ready
    }

    /// Returns true if the rollout lets `replica`, one of the service's regular replicas, have the target revision.
    pub(super) fn is_advanced(&self, replica: &ReplicaView<'_>) -> bool {
        let all_at_once = self.record.rollout.from.is_none() && self.record.rollout.restart.is_none();
        all_at_once || self.record.rollout.advanced.contains(&replica.id.index)
    }

    /// Returns true if a replica counts as serving. A new one must have been healthy for long enough.
    pub(super) fn serves(&self, replica: &ReplicaView<'_>) -> bool {
        if self.is_new(replica) { replica.health == ReplicaHealth::Ready } else { replica.serves() }
    }

    /// Returns the number of serving replicas above the minimum; negative if there are too few.
    pub(super) fn spare(&self) -> i64 {
        // A replica that is to get the target revision and still has the old one is about to be taken down.
        let own = self.own.iter().filter(|replica| self.is_new(replica) || !self.is_advanced(replica));
        let serving = own.chain(&self.surge).filter(|replica| self.serves(replica)).count();
        let least = self.own.len().saturating_sub(self.max_unavailable());
        i64::try_from(serving).unwrap_or(i64::MAX) - i64::try_from(least).unwrap_or(i64::MAX)
    }

    /// Returns the number of replicas that may be down.
    fn max_unavailable(&self) -> usize {
        match self.optional_surge() {
            Some(OptionalSurge::Possible | OptionalSurge::WaitsFor(_)) => 0,
            Some(OptionalSurge::NoCapacity) | None => self.service.update.unavailable() as usize,
        }
    }

    /// Returns the state of the extra replica that starts first by default; `None` if the service gets none.
    pub(super) fn optional_surge(&self) -> Option<OptionalSurge<'a>> {
        if !self.prefers_surge() {
            return None;
        }
        if self.surge.iter().all(|replica| replica.health != ReplicaHealth::Unplaced) {
            return Some(OptionalSurge::Possible);
        }
        // The other rollout's capacity may be of no use to this service, and a large cluster may never be without a rollout.
        if self.has_passed(self.service.update.deadline) {
            return Some(OptionalSurge::NoCapacity);
        }
        Some(self.rollout_holding_capacity().map_or(OptionalSurge::NoCapacity, OptionalSurge::WaitsFor))
    }

    /// Returns another service whose rollout holds surge capacity, and will release it automatically.
    fn rollout_holding_capacity(&self) -> Option<&'a ServiceName> {
        let placement = self.state.placed.placement();
        let holds_capacity = |(name, record): &(&ServiceName, &ServiceRecord)| {
            let is_placed = |index| placement.get(&ReplicaId::new((*name).clone(), index)).is_some();
            *name != self.name
                && record.rollout.is_in_progress()
                && !record.rollout.is_inactive()
                && record.rollout.extra_replicas().any(is_placed)
        };
        self.state.services.iter().find(holds_capacity).map(|(name, _)| name)
    }

    /// Returns true if a surge replica starts before any is taken down, capacity permitting. Old revisions count too: a replica still holds
    /// its volume or fixed port while the new revision drops it.
    fn prefers_surge(&self) -> bool {
        let may_overlap =
            |unit: &Unit| unit.is_stateless() && unit.host_ports().values().all(|port| port.number().is_none());
        let mut assigned = self.own.iter().filter_map(|replica| self.record.units.get(&replica.assignment?.revision));
        self.service.update.prefer_surge
            && self.service.is_stateless()
            && may_overlap(&self.service.unit)
            && assigned.all(|planned| may_overlap(&planned.unit))
    }

    pub(super) fn is_rolling_back(&self) -> bool {
        self.record.rollout.state == RolloutState::RollingBack
    }

    /// Returns true if the new replicas start alongside the old ones.
    pub(super) fn is_blue_green(&self) -> bool {
        let rollout = &self.record.rollout;
        let is_kind = matches!(self.service.update.kind, Strategy::BlueGreen { .. });
        is_kind && rollout.from.is_some() && rollout.restart.is_none()
    }

    /// Returns the maximum number of surge replicas.
    pub(super) fn max_extra_replicas(&self) -> usize {
        match self.service.update.kind {
            // A restart only needs one replica that stands in for those that are being restarted.
            Strategy::BlueGreen { .. } if self.record.rollout.restart.is_some() => 1,
            _ => self.service.update.max_surge.max(self.prefers_surge().into()) as usize,
        }
    }

    /// Returns true if every replica is new and healthy, and no wait is left.
    pub(super) fn is_complete(&self) -> bool {
        if !self.own.iter().all(|replica| self.is_ready_long_enough(replica)) {
            return false;
        }
        match self.record.rollout.phase {
            _ if self.record.rollout.state != RolloutState::Progressing => true,
            // A canary phase must succeed first, unless no replica took part in it.
            RolloutPhase::Trial | RolloutPhase::Held => self.record.rollout.advanced.is_empty(),
            RolloutPhase::Switched => self.has_passed(self.keep()),
            RolloutPhase::Waiting => false,
            RolloutPhase::Rolling => true,
        }
    }

    /// Returns the time for which the old replicas keep running after the switch.
    pub(super) fn keep(&self) -> Millis {
        match self.service.update.kind {
            Strategy::BlueGreen { keep, .. } => keep,
            Strategy::Rolling | Strategy::Canary { .. } => Millis::default(),
        }
    }

    /// Returns the bake time or promotion gate after the canary phase. A rollback has none.
    pub(super) fn wait(&self) -> Wait {
        match self.service.update.kind {
            Strategy::Canary { wait, .. } | Strategy::BlueGreen { wait, .. } if !self.is_rolling_back() => wait,
            _ => Wait::Hold(Millis::default()),
        }
    }

    /// Returns true if the rollout has been in its phase for `time`.
    pub(super) fn has_passed(&self, time: Millis) -> bool {
        let since = self.record.rollout.since;
        // The clock of an earlier leader may have been ahead. Then the time counts from the start of this server's
        // leadership.
        let since = if since > self.now { self.seen.since() } else { since };
        self.now - since >= time
    }
}

impl RolloutView<'_> {
    /// Returns a dependency of the service that is not ready: it is not done, or not healthy.
    pub(super) fn unmet(&self) -> Option<UnmetDependency> {
        let after = &self.service.after;
        unmet(self.state, after).or_else(|| after.iter().find_map(|dependency| self.unhealthy(dependency)))
    }

    /// Returns a service that must learn a secret of the target revision before replicas can use it.
    pub(super) fn unaccepted_secret(&self) -> Option<UnmetDependency> {
        unaccepted_secret(self.state, self.seen, self.name, &self.record.units.get(&self.record.target)?.unit)
    }

    fn unhealthy(&self, dependency: &Dependency) -> Option<UnmetDependency> {
        let Dependency::Service(name) = dependency else { return None };
        let service = self.state.spec.as_ref()?.services.get(name)?;
        let own = self.wanted.own(name, service, self.state.services.get(name)?);
        let serves = |index: &ReplicaIndex| {
            let replica = ReplicaId::new(ServiceName::clone(name), *index);
            ReplicaView::new(self.state, self.seen, replica, service.update.healthy_for, self.now).serves()
        };
        let serving = own.iter().filter(|index| serves(index)).count();
        let waits = || UnmetDependency::Waits(format!("service {name} ({serving} of {} replicas ready)", own.len()));
        (serving < own.len()).then(waits)
    }
}
