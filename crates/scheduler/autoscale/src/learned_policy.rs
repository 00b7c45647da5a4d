use icefield_spec::Autoscale;

use crate::{HeadroomPolicy, Profile, Replayer, Trace, seconds};

/// The scaling policy learned from a service's history. The default is the reactive rule without forecasts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LearnedPolicy {
    /// The p99 startup time of its replicas, in seconds.
    pub start: u32,
    /// True for the trend-following rule, which scales up while load is still rising and can therefore scale down sooner.
    pub follows_trend: bool,
    /// Its daily load profile.
    pub profile: Option<Profile>,
    /// The policy for spare replicas, if it has beaten the rule without them.
    pub headroom: Option<HeadroomPolicy>,
}

impl LearnedPolicy {
    /// The number of days of history to learn from.
    pub const DAYS: u32 = crate::profile::DAYS;

    /// Learns a policy from `past`. Picks the trend-following rule if, over the last day, it would have cost less than the reactive rule
    /// without dropping more load. `budget` is the fraction of the demand that the service may drop.
    pub fn learn(past: &Trace, auto: &Autoscale, start: u32, budget: f64) -> Self {
        let reactive = Self { start, ..Self::default() };
        if !auto.learn {
            return reactive;
        }
        let day = past.between(past.end().saturating_sub(seconds(auto.day)), u32::MAX);
        let is_known = day.measured().count() as u64 * u64::from(day.step) * 2 >= u64::from(seconds(auto.day));
        let replayer = Replayer { trace: &day, auto, start, fixed: auto.min, budget };
        let [reactive_outcome, trend_outcome] =
            [false, true].map(|follows_trend| replayer.with_policy(&Self { follows_trend, ..reactive.clone() }));
        let follows_trend = is_known
            && trend_outcome.lost <= reactive_outcome.lost
            && trend_outcome.replicas < reactive_outcome.replicas;
        let base = Self { start, follows_trend, profile: Profile::fit(past, auto), headroom: None };
        // The need that latency gives follows the replica count, so headroom would feed on itself.
        if is_known && auto.target.latency.is_none() && auto.target.slo.is_none() {
            return base.with_headroom(replayer).unwrap_or(base);
        }
        base
    }

    /// Trains a headroom policy on the first two thirds of a trace. Returns this policy with it, if that costs less on the last third.
    fn with_headroom(&self, replayer: Replayer<'_>) -> Option<Self> {
        let split = replayer.trace.time(replayer.trace.needs.len() * 2 / 3);
        let training = Replayer { trace: &replayer.trace.between(0, split), ..replayer };
        let validation = Replayer { trace: &replayer.trace.between(split, u32::MAX), ..replayer };
        // Headroom only adds replicas, so it cannot win where nothing was dropped.
        if validation.with_policy(self).lost == 0.0 {
            return None;
        }
        // Forecasts are slow to replay, so only the comparison has them.
        let headroom = HeadroomPolicy::train(training, &Self { profile: None, ..self.clone() });
        let candidate = Self { headroom: Some(headroom), ..self.clone() };
        (validation.cost(&candidate) < validation.cost(self)).then_some(candidate)
    }

    /// Returns the interval at which a service's policy is relearned, in seconds.
    pub fn lifetime(auto: &Autoscale) -> u32 {
        seconds(auto.day).div_ceil(8)
    }

    /// Returns the scale-down stabilization window, in seconds.
    pub fn scale_down_delay(&self, auto: &Autoscale) -> u32 {
        if self.follows_trend {
            (seconds(auto.scale_down_delay) * 3).div_ceil(5)
        } else {
            seconds(auto.scale_down_delay)
        }
    }

    /// Returns the lead time from a load increase until a new replica serves: one sampling step plus startup, in seconds.
    pub fn lead(&self, step: u32) -> u32 {
        self.start.saturating_add(step)
    }
}
