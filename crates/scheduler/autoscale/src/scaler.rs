//! The horizontal scaling decision for one step.
//!
//! The reactive rule matches the Kubernetes HPA: do nothing while load is within 10% of the target; scale up immediately, at most doubling
//! or adding four; scale down to the highest recommendation within the scale-down delay.

use std::collections::VecDeque;

use icefield_api::ForecastStatus;
use icefield_spec::Autoscale;

use crate::headroom::HeadroomAgent;
use crate::{ForecastAccuracy, LearnedPolicy};

/// The relative deviation from the target that triggers no scaling.
pub(crate) const TOLERANCE: f32 = 0.1;
/// The number of consecutive steps that may lack metrics before the scale-down delay restarts.
const MAX_MISSED_STEPS: u32 = 2;

/// The observed state of a service at the end of a sampling interval.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// The current time, in Unix seconds.
    pub now: u32,
    /// The sampling interval in seconds; must not be 0.
    pub step: u32,
    /// The number of replicas.
    pub replicas: u32,
    /// The number of unhealthy replicas. `need` may omit their load, so each counts as required.
    pub unhealthy: u32,
    /// The required replica count; `None` without metrics.
    pub need: Option<f32>,
    /// True if scale-down is allowed: no rollout is in progress, and no target metric is missing.
    pub may_shrink: bool,
}

/// The reason for a scaling decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The measured load.
    Load,
    /// The recent upward trend of the load.
    Trend,
    /// The daily profile.
    Forecast,
    /// The learned headroom.
    Headroom,
}

/// The horizontal autoscaler of one service.
#[derive(Debug, Clone, Default)]
pub struct Scaler {
    /// The timestamped recommendations within the scale-down delay, as a monotonic queue for the sliding maximum.
    recommendations: VecDeque<(u32, u32)>,
    /// The timestamp of the last sample with metrics.
    measured: Option<u32>,
    /// The required replica counts of the last two samples, newest first.
    recent: [Option<f32>; 2],
    /// The track record of its forecasts.
    pub accuracy: ForecastAccuracy,
    headroom: HeadroomAgent,
}

impl Scaler {
    /// Returns the status of predictive scaling.
    pub fn forecasts(&self, auto: &Autoscale, policy: &LearnedPolicy, step: u32) -> ForecastStatus {
        match &policy.profile {
            _ if !auto.learn => ForecastStatus::Off,
            None => ForecastStatus::NoPattern,
            Some(_) if policy.start < step => ForecastStatus::QuickStart,
            Some(_) if self.accuracy.is_disabled => ForecastStatus::Inaccurate,
            Some(_) => ForecastStatus::Used,
        }
    }

    /// Returns the spare replicas that the learned policy asks for now, in percent of the need.
    pub const fn headroom_percent(&self) -> u32 {
        self.headroom.percent()
    }

    /// Returns the number of replicas after a step, which is within the bounds of `auto`.
    pub fn decide(&mut self, auto: &Autoscale, policy: &LearnedPolicy, seen: Observation) -> (u32, Cause) {
        let percent = self.headroom.step(policy.headroom.as_ref(), seen);
        self.decide_with_headroom(auto, policy, seen, percent)
    }

    /// Decides like [`Self::decide`], with spare replicas of `percent` of the need.
    pub(crate) fn decide_with_headroom(
        &mut self,
        auto: &Autoscale,
        policy: &LearnedPolicy,
        seen: Observation,
        percent: u32,
    ) -> (u32, Cause) {
        let Observation { now, step, replicas, .. } = seen;
        let Some(need) = seen.need.filter(|need| *need >= 0.0).map(|need| need.min(1e9)) else {
            self.recent = [None; 2];
            return (auto.clamp(replicas), Cause::Load);
        };
        let gap = self.measured.replace(now).and_then(|last| now.checked_sub(last));
        if gap.is_none_or(|gap| gap > step.saturating_mul(MAX_MISSED_STEPS + 1)) {
            // After a leader change, a metrics outage or a clock jump, the need in between is unknown.
            self.recommendations = [(now, replicas)].into();
            self.recent = [None; 2];
            self.accuracy.clear_pending();
        }
        let is_on_target = (need - replicas as f32).abs() <= TOLERANCE * replicas as f32;
        let measured = if is_on_target { replicas } else { need.ceil() as u32 };
        let kept = if seen.may_shrink { measured.saturating_add(seen.unhealthy).min(replicas) } else { replicas };
        let expected = self.forecast(auto, policy, seen, need);
        let rising = self.trend(policy, step, need);
        let padded = if percent > 0 { (need * (100 + percent) as f32 / 100.0).ceil() as u32 } else { 0 };
        let (wanted, cause) =
            [(padded, Cause::Headroom), (rising, Cause::Trend), (expected, Cause::Forecast), (measured, Cause::Load)]
                .into_iter()
                .max_by_key(|(wanted, _)| *wanted)
                .unwrap_or((measured, Cause::Load));
        let grown = auto.clamp(wanted.min(replicas.saturating_mul(2).max(replicas.saturating_add(4))));
        // The trend is exempt from the scale-down delay: it predicts nothing beyond the next startup.
        let held = self.stabilize(
            now,
            measured.max(expected).max(padded).max(kept).min(grown.max(replicas)),
            policy.scale_down_delay(auto),
        );
        if grown > replicas { (grown, cause) } else { (auto.clamp(held.max(wanted).min(replicas)), Cause::Load) }
    }

    /// Records a recommendation, and returns the highest one of the last `scale_down_delay` seconds.
    fn stabilize(&mut self, now: u32, recommendation: u32, scale_down_delay: u32) -> u32 {
        while self.recommendations.back().is_some_and(|(_, last)| *last <= recommendation) {
            self.recommendations.pop_back();
        }
        self.recommendations.push_back((now, recommendation));
        while self.recommendations.front().is_some_and(|(time, _)| now.saturating_sub(*time) >= scale_down_delay) {
            self.recommendations.pop_front();
        }
        self.recommendations.front().map_or(recommendation, |(_, highest)| *highest)
    }

    /// Returns the forecast replica count; 0 if no increase is expected or forecasting is disabled.
    fn forecast(&mut self, auto: &Autoscale, policy: &LearnedPolicy, seen: Observation, need: f32) -> u32 {
        self.accuracy.observe(seen.now, need);
        let Some(profile) = &policy.profile else { return 0 };
        let lead = policy.lead(seen.step);
        let peak =
            profile.lookahead_offsets(lead).map(|ahead| profile.expected((seen.now, need), ahead)).fold(0.0, f32::max);
        if peak <= need * (1.0 + TOLERANCE) + 0.5 {
            return 0;
        }
        self.accuracy.expect(seen.now.saturating_add(lead), peak);
        let is_used = self.forecasts(auto, policy, seen.step) == ForecastStatus::Used;
        if is_used { (peak / (1.0 + TOLERANCE)).ceil() as u32 } else { 0 }
    }

    /// Extrapolates the rise over the last two steps by one startup time, and returns the replicas needed; 0 under the reactive rule.
    fn trend(&mut self, policy: &LearnedPolicy, step: u32, need: f32) -> u32 {
        let before = std::mem::replace(&mut self.recent, [Some(need), None]);
        self.recent[1] = before[0];
        if !policy.follows_trend {
            return 0;
        }
        let [Some(last), Some(earlier)] = before else { return 0 };
        let rise = (need - last).min(last - earlier) * policy.lead(step) as f32 / step as f32;
        if rise > 0.0 { ((need + rise.min(need)) / (1.0 + TOLERANCE)).ceil() as u32 } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Millis;
    use proptest::prelude::*;

    use super::*;
    use crate::{Profile, Trace};

    fn auto() -> Autoscale {
        Autoscale { scale_down_delay: Millis::new(3_000), day: Millis::new(60_000), ..Autoscale::new(2, 40) }
    }

    fn seen(now: u32, replicas: u32, need: f32) -> Observation {
        Observation { now, step: 1, replicas, unhealthy: 0, need: Some(need), may_shrink: true }
    }

    /// Returns the number of replicas after each step.
    fn run(
        scaler: &mut Scaler,
        policy: &LearnedPolicy,
        mut replicas: u32,
        needs: impl IntoIterator<Item = (u32, f32)>,
    ) -> Vec<u32> {
        let step = |(now, need)| {
            replicas = scaler.decide(&auto(), policy, seen(now, replicas, need)).0;
            replicas
        };
        needs.into_iter().map(step).collect()
    }

    fn reactive(replicas: u32, needs: &[f32]) -> Vec<u32> {
        run(&mut Scaler::default(), &LearnedPolicy::default(), replicas, (0..).zip(needs.iter().copied()))
    }

    fn rush(time: u32) -> f32 {
        if (30..45).contains(&(time % 60)) { 12.0 } else { 2.0 }
    }

    fn learned(start: u32) -> LearnedPolicy {
        let profile = Profile::fit(&Trace { start: 0, step: 1, needs: (0..120).map(rush).collect() }, &auto());
        LearnedPolicy { start, profile, ..LearnedPolicy::default() }
    }

    #[test]
    fn reactive_rule_has_a_tolerance_scales_up_at_once_and_down_after_the_delay() {
        assert_eq!(
            reactive(10, &[10.9, 9.1, 11.2, 3.0, 5.0, 3.0, 3.0, 3.0, 0.0, 0.0, 0.0]),
            [10, 10, 12, 12, 12, 5, 5, 3, 3, 3, 2]
        );
    }

    #[test]
    fn a_thousandfold_jump_doubles_the_number_and_stays_within_the_bounds() {
        assert_eq!(reactive(5, &[5_000.0, 5.0, 5.0, 5.0]), [10, 10, 10, 5]);
        assert_eq!(reactive(2, &[f32::INFINITY; 5]), [6, 12, 24, 40, 40]);
    }

    #[test]
    fn no_scale_down_until_the_whole_delay_was_measured() {
        let unknown = [f32::NAN, -1.0, f32::NAN, f32::NAN];
        assert_eq!(reactive(9, &[&[9.0][..], &unknown, &[2.0; 4]].concat()), [9, 9, 9, 9, 9, 9, 9, 9, 2]);
        let jumps = [500, 501, 90_000, 90_001, 20, 21, 22, 23].map(|now| (now, 2.0));
        assert_eq!(run(&mut Scaler::default(), &LearnedPolicy::default(), 9, jumps), [9, 9, 9, 9, 9, 9, 9, 2]);
    }

    #[test]
    fn unhealthy_replicas_and_rollouts_block_scale_down() {
        let last = |change: fn(Observation) -> Observation| {
            let mut scaler = Scaler::default();
            (0..9).fold(0, |_, now| scaler.decide(&auto(), &LearnedPolicy::default(), change(seen(now, 9, 3.0))).0)
        };
        assert_eq!(
            [last(|seen| Observation { unhealthy: 2, ..seen }), last(|seen| Observation { may_shrink: false, ..seen })],
            [5, 9]
        );
    }

    #[test]
    fn scale_up_precedes_the_peak_by_the_startup_time() {
        let day = |policy| run(&mut Scaler::default(), &policy, 2, (120..180).map(|now| (now, rush(now))));
        let ahead = day(learned(5));
        assert_eq!([20, 25, 40, 55].map(|at| ahead[at] >= 11), [false, true, true, false], "{ahead:?}");
        assert_eq!(day(learned(0)), day(LearnedPolicy::default()));
    }

    #[test]
    fn a_run_of_bad_forecasts_ends_their_use_and_a_run_of_good_ones_restores_it() {
        let mut scaler = Scaler::default();
        let policy = learned(5);
        let mut before_the_rush = |day: u32, need: fn(u32) -> f32| {
            run(&mut scaler, &policy, 2, (day * 60..day * 60 + 60).map(|now| (now, need(now))))[28] > 2
        };
        let days = [
            before_the_rush(2, |_| 2.0),
            before_the_rush(3, |_| 2.0),
            before_the_rush(4, rush),
            before_the_rush(5, rush),
        ];
        assert_eq!(days, [true, false, false, true]);
    }

    proptest! {
        #[test]
        fn whatever_is_measured_or_learned_the_guard_rails_hold(
            steps in prop::collection::vec((prop_oneof![9 => Just(1_u32), 1 => any::<u32>()], prop_oneof![0.0..50.0_f32, prop::num::f32::ANY]), 1..80),
            start in prop_oneof![0..20_u32, any::<u32>()],
            follows_trend: bool,
        ) {
            let mut scaler = Scaler::default();
            let policy = LearnedPolicy { follows_trend, ..learned(start) };
            let mut now = 0_u32;
            let mut replicas = 2;
            for (passed, need) in steps {
                now = now.wrapping_add(passed);
                let (next, _) = scaler.decide(&auto(), &policy, seen(now, replicas, need));
                prop_assert!((2..=40).contains(&next) && next <= (replicas * 2).max(replicas + 4));
                prop_assert!(next >= replicas || next as f32 >= need, "{replicas} → {next} for {need}");
                replicas = next;
            }
        }
    }
}
