use icefield_api::{ReplicaState, RolloutPhase};
use icefield_spec::{Millis, ReplicaIndex, Strategy, Wait};

use super::spread::pick_evenly;
use super::view::RolloutView;
use crate::observe::CheckOutcome;
use crate::reconcile::bases::is_switching;
use crate::reconcile::replica_view::{ReplicaHealth, ReplicaView};
use crate::state::RolloutStep;

/// The rolling and canary strategies: replicas are updated a few at a time. A canary rollout first tests a small share.
impl RolloutView<'_> {
    pub(super) fn rolling(&self) -> Option<RolloutStep> {
        let rollout = &self.record.rollout;
        // An earlier blue/green rollout has left these behind. Discovery does not list them, so they can go.
        let hidden: Vec<ReplicaIndex> = rollout.green.iter().chain(&rollout.retired).copied().collect();
        if !hidden.is_empty() {
            return Some(RolloutStep::Drop { indexes: hidden });
        }
        let share = match self.service.update.kind {
            Strategy::Canary { share, .. } if !self.is_rolling_back() => Some(share.of(self.count())),
            _ => None,
        };
        let tries = matches!(rollout.phase, RolloutPhase::Trial | RolloutPhase::Held);
        match share {
            Some(share) if tries => self.canary(share),
            _ if rollout.phase != RolloutPhase::Rolling => Some(RolloutStep::Proceed),
            _ => self.forward(u32::MAX),
        }
    }

    /// Returns the members of a store whose revision cannot have the declared count. The new replicas cannot join them, and so cannot
    /// become ready first. But they must keep running for a while, which shows that the new revision starts at all.
    pub(super) fn outgrown(&self) -> Option<Vec<ReplicaIndex>> {
        let is_outgrown = |replica: &&ReplicaView<'_>| {
            let unit = self.state.placed_unit(&replica.id).filter(|_| !self.is_advanced(replica));
            unit.is_some_and(|unit| !unit.allows_replicas(self.service.replicas))
        };
        self.service.unit.store.as_ref()?;
        let (outgrown, others): (Vec<_>, Vec<_>) = self.own.iter().partition(is_outgrown);
        let keeps_running = |replica: &&ReplicaView<'_>| {
            replica.report.is_some_and(|report| report.pid.is_some() && report.state != ReplicaState::Failed)
                && replica.age(self.seen, self.now) >= Some(self.healthy_for)
        };
        let is_due = !outgrown.is_empty() && others.iter().all(keeps_running);
        is_due.then(|| outgrown.iter().map(|replica| replica.id.index).collect())
    }

    /// Returns the next step of the canary phase, in which `share` replicas get the target revision.
    fn canary(&self, share: u32) -> Option<RolloutStep> {
        let own = self.own.iter().filter(|replica| self.is_advanced(replica) || self.is_new(replica));
        let tried: Vec<&ReplicaView<'_>> =
            own.chain(self.surge.iter().filter(|replica| !self.is_left_over(replica))).collect();
        let left = share.saturating_sub(u32::try_from(tried.len()).unwrap_or(u32::MAX));
        if left > 0 {
            return self.forward(left);
        }
        let has_lasted = tried.iter().all(|replica| self.is_ready_long_enough(replica));
        let has_analysis = !self.service.update.analysis.is_empty();
        match (self.record.rollout.phase, self.wait()) {
            (RolloutPhase::Held, Wait::Hold(time)) if has_analysis => {
                (has_lasted && self.has_passed_analysis(time)).then_some(RolloutStep::Proceed)
            }
            (RolloutPhase::Held, Wait::Hold(time)) => {
                (has_lasted && self.has_passed(time)).then_some(RolloutStep::Proceed)
            }
            (RolloutPhase::Held, Wait::Promotion) => None,
            (_, Wait::Hold(time)) if has_lasted && time.get() == 0 && !has_analysis => Some(RolloutStep::Proceed),
            _ if has_lasted => Some(RolloutStep::Hold),
            // Additional replicas of an earlier revision may take the capacity that the canary phase needs.
            _ => self.forward(0),
        }
    }

    /// Returns true if the latest checks have passed, and ran after the whole `bake_time`.
    fn has_passed_analysis(&self, bake_time: Millis) -> bool {
        self.seen.analysis(self.name, &self.record.rollout).is_some_and(|analysis| {
            analysis.outcome == CheckOutcome::Passed && self.has_passed(bake_time + (self.now - analysis.checked))
        })
    }

    /// Gives up to `most` more replicas the target revision, as far as the limits allow.
    fn forward(&self, most: u32) -> Option<RolloutStep> {
        let useless = self.obsolete_surge();
        if !useless.is_empty() {
            return Some(RolloutStep::Drop { indexes: useless });
        }
        let mut free = Vec::new();
        let mut costly = Vec::new();
        for replica in self.own.iter().filter(|replica| !self.is_new(replica) && !self.is_advanced(replica)) {
            match replica.health {
                _ if replica.serves() => costly.push(replica),
                ReplicaHealth::Unknown => {}
                _ => free.push(replica),
            }
        }
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let surge = self.surge.len();
        let wanted = costly.len().min(self.max_extra_replicas()).min(surge.saturating_add(most));
        if wanted > surge {
            let indexes = self.record.unused(self.service.replicas).take(wanted - surge).collect();
            return Some(RolloutStep::Add { indexes, hidden: false });
        }
        let mut next = pick_evenly(self, &free, most);
        // Standbys go first, so that the primary hands over once, and to a replica that has the new revision.
        if costly.iter().any(|replica| !replica.is_active()) {
            costly.retain(|replica| !replica.is_active());
        }
        costly.retain(|replica| self.obstacle(replica).is_none());
        let spared = usize::try_from(self.spare()).unwrap_or(0).min(most - next.len());
        next.extend(pick_evenly(self, &costly, spared));
        next.sort_unstable();
        (!next.is_empty()).then_some(RolloutStep::Advance { indexes: next })
    }

    /// Says what a serving replica waits for, if its node cannot take its replacement now.
    pub(super) fn obstacle(&self, replica: &ReplicaView<'_>) -> Option<String> {
        let node = &replica.assignment?.node;
        // The replica must first survive the switch.
        if !self.state.bases.is_empty() && is_switching(self.state, self.seen, node) {
            return Some(format!("waiting for {node} to confirm its new system"));
        }
        let driver = self.record.units.get(&self.record.target)?.unit.run.driver();
        let fails = self.state.nodes.get(node)?.info.failed_drivers().any(|(failed, _)| failed.as_str() == driver);
        fails.then(|| format!("waiting for {node}, whose {driver} driver fails its check; repair or drain it"))
    }

    /// Returns true if an additional replica has another revision than the target.
    pub(super) fn is_left_over(&self, replica: &ReplicaView<'_>) -> bool {
        replica.assignment.is_some() && !self.is_new(replica)
    }

    /// Returns the obsolete surge replicas: those not at the target revision and not needed for availability.
    pub(super) fn obsolete_surge(&self) -> Vec<ReplicaIndex> {
        let mut spare = self.spare();
        let left = self.surge.iter().filter(|replica| self.is_left_over(replica));
        let useless = left.filter(|replica| match replica.health {
            ReplicaHealth::Unknown => false,
            _ if !replica.serves() => true,
            _ if spare > 0 => {
                spare -= 1;
                true
            }
            _ => false,
        });
        useless.map(|replica| replica.id.index).collect()
    }
}
