use icefield_api::{RolloutPhase, RolloutState};
use icefield_placement::ReplicaId;
use icefield_spec::{Millis, ReplicaIndex, Service, ServiceName, Strategy, Timestamp, Wait};

use crate::State;
use crate::observe::Observations;
use crate::reconcile::desired_replicas::DesiredReplicas;
use crate::reconcile::replica_view::{ReplicaHealth, ReplicaView};
use crate::state::ServiceRecord;

/// A rollout that is not over, with everything that its next step depends on.
///
/// The placement needs no changes at this point. So a replica on no node fits on none, and one on a lost node cannot
/// run elsewhere.
///
/// The rules: a replica that serves is taken down only if no more than `max_unavailable` are then down. One that does
/// not serve can be replaced at once. A new replica counts as serving after it was healthy for long enough. Replicas on
/// a silent node count neither as serving nor as failed, because the node is to blame.
pub(super) struct RolloutView<'a> {
    pub(super) state: &'a State,
    pub(super) seen: &'a Observations,
    pub(super) wanted: &'a DesiredReplicas,
    pub(super) name: &'a ServiceName,
    pub(super) service: &'a Service,
    pub(super) record: &'a ServiceRecord,
    /// The service's own replicas.
    pub(super) own: Vec<ReplicaView<'a>>,
    /// The additional replicas that serve like them.
    pub(super) surge: Vec<ReplicaView<'a>>,
    /// The new replicas of a blue/green rollout, which are to replace them.
    pub(super) green: Vec<ReplicaView<'a>>,
    pub(super) now: Timestamp,
}

impl<'a> RolloutView<'a> {
    /// Collects the facts of a rollout. Returns `None` if it is over.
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
        let healthy_for = service.update.healthy_for;
        let replica =
            |index: ReplicaIndex| ReplicaView::new(state, seen, ReplicaId::new(name.clone(), index), healthy_for, now);
        let own = wanted.own(name, service, record).into_iter().map(replica).collect();
        let surge = record.rollout.surge.iter().copied().map(replica).collect();
        let green = record.rollout.green.iter().copied().map(replica).collect();
        Some(Self { state, seen, wanted, name, service, record, own, surge, green, now })
    }

    /// Returns the number of the service's own replicas.
    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.own.len()).unwrap_or(u32::MAX)
    }

    /// Returns true if a replica has the target revision and, during a restart, a new process.
    pub(super) fn is_new(&self, replica: &ReplicaView<'_>) -> bool {
        let rollout = &self.record.rollout;
        let index = replica.id.index;
        let restarts = rollout.restart.is_some();
        let is_of_target = replica.assignment.is_some_and(|assignment| assignment.revision == self.record.target);
        is_of_target && (!restarts || rollout.is_beside(index) || rollout.advanced.contains(&index))
    }

    /// Returns true if a replica is new and was healthy for long enough.
    pub(super) fn is_proven(&self, replica: &ReplicaView<'_>) -> bool {
        self.is_new(replica) && replica.health == ReplicaHealth::Proven
    }

    /// Returns true if the rollout lets `replica`, one of the service's own replicas, have the target revision.
    pub(super) fn is_advanced(&self, replica: &ReplicaView<'_>) -> bool {
        let all_at_once = self.record.rollout.from.is_none() && self.record.rollout.restart.is_none();
        all_at_once || self.record.rollout.advanced.contains(&replica.id.index)
    }

    /// Returns true if a replica counts as serving. A new one must have been healthy for long enough.
    pub(super) fn serves(&self, replica: &ReplicaView<'_>) -> bool {
        if self.is_new(replica) { replica.health == ReplicaHealth::Proven } else { replica.serves() }
    }

    /// Returns the number of serving replicas above the minimum; negative if there are too few.
    pub(super) fn spare(&self) -> i64 {
        // A replica that is to get the target revision and still has the old one is about to be taken down.
        let own = self.own.iter().filter(|replica| self.is_new(replica) || !self.is_advanced(replica));
        let serving = own.chain(&self.surge).filter(|replica| self.serves(replica)).count();
        let least = self.own.len().saturating_sub(self.service.update.unavailable() as usize);
        i64::try_from(serving).unwrap_or(i64::MAX) - i64::try_from(least).unwrap_or(i64::MAX)
    }

    pub(super) fn is_going_back(&self) -> bool {
        self.record.rollout.state == RolloutState::RollingBack
    }

    /// Returns true if the new replicas start beside the old ones.
    pub(super) fn is_blue_green(&self) -> bool {
        let rollout = &self.record.rollout;
        let is_kind = matches!(self.service.update.kind, Strategy::BlueGreen { .. });
        is_kind && rollout.from.is_some() && rollout.restart.is_none()
    }

    /// The most replicas that may serve beside the service's own.
    pub(super) fn most_beside(&self) -> usize {
        match self.service.update.kind {
            // A restart only needs one replica that stands in for those that are being restarted.
            Strategy::BlueGreen { .. } if self.record.rollout.restart.is_some() => 1,
            _ => self.service.update.max_surge as usize,
        }
    }

    /// Returns true if every replica is new and healthy, and no wait is left.
    pub(super) fn is_through(&self) -> bool {
        if !self.own.iter().all(|replica| self.is_proven(replica)) {
            return false;
        }
        match self.record.rollout.phase {
            _ if self.record.rollout.state != RolloutState::Progressing => true,
            // A trial must succeed first, unless no replica took part in it.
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

    /// Returns the wait after the trial. There is none on the way back.
    pub(super) fn wait(&self) -> Wait {
        match self.service.update.kind {
            Strategy::Canary { wait, .. } | Strategy::BlueGreen { wait, .. } if !self.is_going_back() => wait,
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
