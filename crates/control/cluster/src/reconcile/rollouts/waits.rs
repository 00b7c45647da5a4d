use icefield_api::{ReplicaState, RolloutPhase};
use icefield_spec::{Service, ServiceName, Wait};

use super::view::{OptionalSurge, RolloutView};
use crate::State;
use crate::observe::{CheckOutcome, Observations};
use crate::reconcile::desired_replicas::DesiredReplicas;
use crate::reconcile::replica_view::{ReplicaHealth, ReplicaView};
use crate::reconcile::stores::next_to_retire;

/// Describes what blocks a service rollout in progress.
pub(crate) fn waits_for(
    state: &State,
    seen: &Observations,
    wanted: &DesiredReplicas,
    name: &ServiceName,
    service: &Service,
) -> Option<String> {
    let view = RolloutView::new(state, seen, wanted, name, service, state.services.get(name)?, seen.last_tick())?;
    view.waits_for()
}

impl RolloutView<'_> {
    fn waits_for(&self) -> Option<String> {
        let rollout = &self.record.rollout;
        if rollout.paused.is_some() {
            return Some(format!("paused; `icefield rollout resume {}` continues it", self.name));
        }
        if self.state.is_shrinking(self.name) && rollout.phase != RolloutPhase::Waiting {
            return Some(match next_to_retire(self.state, self.seen, self.name, self.service, self.now) {
                Ok(replica) => format!("retiring {replica}"),
                Err(obstacle) => format!("retiring replicas one at a time; waiting for {obstacle}"),
            });
        }
        if let Some(unmet) = self.unaccepted_secret() {
            return Some(unmet.status_message());
        }
        match rollout.phase {
            RolloutPhase::Waiting => {
                let waits = self.unmet().map(|unmet| unmet.status_message());
                return Some(waits.unwrap_or_else(|| "starting".into()));
            }
            RolloutPhase::Held => {
                match self.seen.analysis(self.name, rollout).map(|analysis| &analysis.outcome) {
                    Some(CheckOutcome::Violated(violation)) => return Some(format!("canary analysis: {violation}")),
                    Some(CheckOutcome::Inconclusive(cause)) => {
                        return Some(format!("canary analysis is waiting for data: {cause}"));
                    }
                    Some(CheckOutcome::Passed) | None => {}
                }
                return Some(match self.wait() {
                    Wait::Hold(time) => format!("new replicas are healthy; continuing after {time}"),
                    Wait::Promotion => {
                        format!("new replicas are healthy; `icefield rollout promote {}` continues it", self.name)
                    }
                });
            }
            RolloutPhase::Switched => {
                return Some(format!("switched; the old replicas keep running for {}", self.keep()));
            }
            RolloutPhase::Trial | RolloutPhase::Rolling => {}
        }
        match self.optional_surge() {
            Some(OptionalSurge::WaitsFor(other)) => {
                Some(format!("waiting for the rollout of {other} to free capacity for a surge replica"))
            }
            // Before its first step, capacity may have become free since the last placement.
            Some(OptionalSurge::NoCapacity) if !rollout.advanced.is_empty() => {
                let waits = self.awaited_replica(&[]).map(|waits| format!("; {waits}")).unwrap_or_default();
                Some(format!("replacing replicas in place, because a surge replica fits on no node{waits}"))
            }
            Some(OptionalSurge::Possible | OptionalSurge::NoCapacity) | None => self.awaited_replica(&self.surge),
        }
    }

    /// Describes which replica the rollout waits for. Of the extra replicas that serve, only those in `surge` count.
    fn awaited_replica(&self, surge: &[ReplicaView<'_>]) -> Option<String> {
        let all = || self.green.iter().chain(&self.own).chain(surge);
        // A replica that is known to be down is more informative than one without a recent report.
        let is_down =
            |replica: &&ReplicaView<'_>| matches!(replica.health, ReplicaHealth::Down | ReplicaHealth::Unplaced);
        if let Some(waiting) = all().find(is_down).or_else(|| all().find(|replica| !replica.serves())) {
            let last = waiting.report.map_or(ReplicaState::Pending, |report| report.state);
            return Some(format!("waiting for {} ({last})", waiting.id));
        }
        let Some(healthy) = all().find(|replica| replica.health == ReplicaHealth::Healthy) else {
            return self.own.iter().filter(|replica| !self.is_new(replica)).find_map(|replica| self.obstacle(replica));
        };
        Some(format!("waiting for {} to stay healthy for {}", healthy.id, self.healthy_for))
    }
}
