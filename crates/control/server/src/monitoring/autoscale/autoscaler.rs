//! The leader's autoscaling state for one service with `auto()`.

use icefield_api::{ReplicaState, RolloutState, ScaleReason, ScalingBlocker, ScalingPolicy, ServiceStatus};
use icefield_autoscale::{Cause, LearnedPolicy, Meter, Need, Observation, Scaler, seconds};
use icefield_cluster::state::ReplicaChange;
use icefield_metrics::history::Points;
use icefield_metrics::recorder::Frame;
use icefield_spec::{Autoscale, Cpu, Millis, Service};

use super::load::{STARTUP_COLUMN, reading, replica_cpu, start_seconds, value};
use super::warm_up::WarmUp;

/// The number of consecutive sampling intervals that autoscaling must be blocked before an event reports it.
const BLOCKED_STEPS: u32 = 3;

#[derive(Debug, Clone)]
pub(crate) struct Autoscaler {
    pub(in crate::monitoring) auto: Autoscale,
    /// The CPU size of a replica. Changing it invalidates earlier demand measurements.
    cpu: Cpu,
    meter: Meter,
    warm_up: WarmUp,
    pub(super) scaler: Scaler,
    pub(super) lessons: LearnedPolicy,
    learned: Option<u32>,
    pub(super) need: Option<f32>,
    /// The recommended replica count, in recommendation-only mode.
    pub(super) proposed: Option<u32>,
    /// The reason why autoscaling is blocked, and for how many sampling intervals it has been.
    pub(super) blocker: Option<(ScalingBlocker, u32)>,
    /// The last reported blocker, and the time of that event or of the last recommendation.
    reported: (Option<ScalingBlocker>, Option<u32>),
    /// The replica count of the last recommendation that was reported as an event.
    last_recommendation: Option<u32>,
    /// The number of consecutive sampling intervals in which the service's newest replicas were unschedulable.
    unplaced: u32,
    /// The highest replica count that could be placed, and the time when that was observed.
    replica_cap: Option<(u32, u32)>,
}

impl Autoscaler {
    pub(super) fn new(service: &Service, auto: &Autoscale) -> Self {
        Self {
            auto: auto.clone(),
            cpu: service.unit.cpu,
            meter: Meter::default(),
            warm_up: WarmUp::default(),
            scaler: Scaler::default(),
            lessons: LearnedPolicy::default(),
            learned: None,
            need: None,
            proposed: None,
            blocker: None,
            reported: (None, None),
            last_recommendation: None,
            unplaced: 0,
            replica_cap: None,
        }
    }

    /// True if the service's settings are unchanged since this autoscaler was created.
    pub(super) fn matches_service(&self, service: &Service) -> bool {
        service.autoscale.as_ref() == Some(&self.auto) && service.unit.cpu == self.cpu
    }

    pub(super) fn is_due(&self, now: u32) -> bool {
        self.learned.is_none_or(|learned| learned.abs_diff(now) >= LearnedPolicy::lifetime(&self.auto))
    }

    /// Describes the policy that acts.
    pub(super) fn policy(&self) -> ScalingPolicy {
        ScalingPolicy {
            follows_trend: self.lessons.follows_trend,
            scale_down_delay: Millis::new(u64::from(self.lessons.scale_down_delay(&self.auto)) * 1_000),
            headroom_percent: self.lessons.headroom.as_ref().map(|_| self.scaler.headroom_percent()),
        }
    }

    pub(super) fn set_policy(&mut self, lessons: LearnedPolicy, now: u32) {
        self.lessons = lessons;
        self.learned = Some(now);
    }

    /// Makes the scaling decision for one sampling interval from the service's `row` of `frame`. Returns the replica change and any event
    /// message.
    pub(super) fn step(
        &mut self,
        service: &Service,
        status: &ServiceStatus,
        (now, step): (u32, u32),
        row: &Points,
        frame: &Frame,
    ) -> (Option<ReplicaChange>, Option<String>) {
        if self.lessons.start == 0 {
            self.lessons.start = value(row, STARTUP_COLUMN, 0).map_or(0, start_seconds);
        }
        let mut reading = reading(service, &self.auto.target, row, 0);
        let mut unhealthy = status.desired.saturating_sub(status.healthy);
        if self.auto.target.cpu.is_some() {
            for replica in self.warm_up.step(&status.replicas) {
                let startup_cpu = replica_cpu(frame, &status.name, replica.index).unwrap_or(0.0);
                reading.cpu = reading.cpu.map(|total| (total - startup_cpu).max(0.0));
                // Its share of the load is unknown, so it counts as needed.
                unhealthy += u32::from(replica.state == ReplicaState::Healthy);
            }
        }
        let need = self.meter.need(service, &self.auto.target, &reading);
        let lacks_metrics = frame.problems.contains_key(&status.name);
        // The sum of the other replicas looks like a load that has fallen.
        let is_partial = lacks_metrics && self.auto.target.needs_metrics();
        let is_pinned = status.scale.is_some();
        let is_complete = !is_partial && need.is_some_and(|need| need.is_complete);
        let is_rolling = status
            .rollout
            .as_ref()
            .is_some_and(|rollout| matches!(rollout.state, RolloutState::Progressing | RolloutState::RollingBack));
        let from = self.proposed.unwrap_or(service.replicas);
        self.need = need.map(|need| need.replicas);
        let seen = Observation {
            now,
            step,
            replicas: from,
            unhealthy,
            need: self.need,
            may_shrink: is_complete && !is_rolling,
        };
        let (wanted, cause) = self.scaler.decide(&self.auto, &self.lessons, seen);
        let acts = !is_pinned && !self.auto.recommend;
        let to = if acts { wanted.min(self.replica_cap(status, now)) } else { wanted };
        self.proposed = (!acts).then_some(to);
        let blocker = match self.need {
            _ if is_pinned && !self.auto.recommend => Some(ScalingBlocker::Pinned),
            _ if to < wanted => Some(ScalingBlocker::NoCapacity),
            Some(need) if to == self.auto.max && need > to as f32 * 1.1 => Some(ScalingBlocker::AtMax),
            _ => (!is_complete).then_some(ScalingBlocker::Unmeasured),
        };
        let lasted = self.blocker.filter(|(last, _)| Some(*last) == blocker).map_or(0, |(_, steps)| steps);
        self.blocker = blocker.map(|blocker| (blocker, lasted.saturating_add(1)));
        let reason = match to < wanted.min(from) {
            true => Some(ScaleReason::NoCapacity),
            false => need.map(|need| self.reason(cause, need, service.replicas, step)),
        };
        let change = if to != service.replicas {
            reason.map(|reason| ReplicaChange { service: status.name.clone(), from: service.replicas, to, reason })
        } else {
            None
        };
        let note = self.note(if self.auto.recommend { change.as_ref() } else { None }, now);
        (if acts { change } else { None }, note)
    }

    fn reason(&self, cause: Cause, need: Need, replicas: u32, step: u32) -> ScaleReason {
        let lead = Millis::new(u64::from(self.lessons.lead(step)) * 1_000);
        match cause {
            Cause::Forecast => ScaleReason::Expected { lead },
            Cause::Trend => ScaleReason::Rising { lead },
            Cause::Headroom => ScaleReason::Headroom { percent: self.scaler.headroom_percent() },
            Cause::Load => {
                let percent = (100.0 * need.replicas / replicas.max(1) as f32).round() as u32;
                ScaleReason::Load { signal: need.signal.name(&self.auto.target), percent }
            }
        }
    }

    /// Returns the cap on the replica count. Unplaceable replicas are withdrawn for one scale-down delay, because they would make the
    /// service's next rollout fail.
    fn replica_cap(&mut self, status: &ServiceStatus, now: u32) -> u32 {
        let waiting = status.replicas.iter().rev().take_while(|replica| replica.node.is_none()).count();
        let placed = u32::try_from(status.replicas.len() - waiting).unwrap_or(u32::MAX);
        self.unplaced = if placed < status.desired { self.unplaced.saturating_add(1) } else { 0 };
        if self.unplaced >= BLOCKED_STEPS {
            self.replica_cap = Some((self.auto.clamp(placed), now));
        }
        self.replica_cap.take_if(|(_, since)| since.abs_diff(now) > seconds(self.auto.scale_down_delay).max(30));
        self.replica_cap.map_or(u32::MAX, |(most, _)| most)
    }

    /// Returns the event message for a new blocker or a recommendation, at most once per scale-down delay.
    fn note(&mut self, proposal: Option<&ReplicaChange>, now: u32) -> Option<String> {
        let lasting = self.blocker.filter(|(blocker, steps)| match blocker {
            ScalingBlocker::Pinned => false,
            // Every new service is without measurements until it has started.
            ScalingBlocker::Unmeasured => *steps >= 4 * BLOCKED_STEPS,
            ScalingBlocker::AtMax | ScalingBlocker::NoCapacity => *steps >= BLOCKED_STEPS,
        });
        let blocker = lasting.map(|(blocker, _)| blocker);
        if self.blocker.is_none() {
            self.reported.0 = None;
        }
        if self.reported.1.is_some_and(|reported| reported.abs_diff(now) < seconds(self.auto.scale_down_delay)) {
            return None;
        }
        let text = match (blocker.filter(|blocker| Some(*blocker) != self.reported.0), proposal) {
            (Some(blocker), _) => blocker.to_string(),
            (None, Some(ReplicaChange { from, to, reason, .. })) if self.last_recommendation != Some(*to) => {
                self.last_recommendation = Some(*to);
                format!("recommends {to} replicas instead of {from}: {reason}")
            }
            (None, _) => return None,
        };
        self.reported = (blocker.or(self.reported.0), Some(now));
        Some(text)
    }
}
