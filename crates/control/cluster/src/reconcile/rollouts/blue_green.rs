use icefield_api::RolloutPhase;
use icefield_spec::Wait;

use super::view::RolloutView;
use crate::state::RolloutStep;

/// The blue/green strategy: all new replicas start alongside the old ones, and then take over at once.
impl RolloutView<'_> {
    pub(super) fn blue_green(&self) -> Option<RolloutStep> {
        let rollout = &self.record.rollout;
        if rollout.phase == RolloutPhase::Switched {
            return None;
        }
        let mut useless = self.obsolete_surge();
        // The stand-in of an interrupted restart would get the new revision, and serve before the switch.
        useless
            .extend(self.surge.iter().filter(|replica| replica.assignment.is_none()).map(|replica| replica.id.index));
        if !useless.is_empty() {
            return Some(RolloutStep::Drop { indexes: useless });
        }
        // During a rollback, replicas that are already at the good revision need no replacement.
        let is_old = |replica: &&_| !self.is_new(replica);
        let old =
            self.own.iter().filter(is_old).filter(|replica| !self.is_rolling_back() || replica.assignment.is_some());
        if old.count() == 0 {
            return None;
        }
        // Additional replicas of an undone rollout must go before new ones start, or there would be three times as
        // many. The wait is limited, because the replicas that they stand in for may never serve again.
        let is_left = self.surge.iter().any(|replica| self.is_left_over(replica));
        if is_left && self.green.is_empty() && !self.has_passed(self.service.update.deadline) {
            return None;
        }
        let count = self.own.len();
        let green = self.green.len();
        if green < count {
            let indexes = self.record.unused(self.service.replicas).take(count - green).collect();
            return Some(RolloutStep::Add { indexes, hidden: true });
        }
        if green > count {
            let indexes = rollout.green.iter().rev().take(green - count).copied().collect();
            return Some(RolloutStep::Drop { indexes });
        }
        if !self.green.iter().all(|replica| self.is_ready_long_enough(replica)) {
            return None;
        }
        match (rollout.phase, self.wait()) {
            (RolloutPhase::Rolling, _) => Some(RolloutStep::Switch),
            (RolloutPhase::Held, Wait::Hold(time)) => self.has_passed(time).then_some(RolloutStep::Switch),
            (RolloutPhase::Held, Wait::Promotion) => None,
            (_, Wait::Hold(time)) if time.get() == 0 => Some(RolloutStep::Switch),
            _ => Some(RolloutStep::Hold),
        }
    }
}
