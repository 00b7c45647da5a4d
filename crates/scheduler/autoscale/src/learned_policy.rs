use icefield_spec::Autoscale;

use crate::{Profile, Replayer, Trace, seconds};

/// The results of learning from a service's past. The default is the plain rule without forecasts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LearnedPolicy {
    /// The seconds within which 99 % of its replicas have started.
    pub start: u32,
    /// True for the brisk rule: it adds replicas while the load rises, and so can let them go sooner.
    pub follows_trend: bool,
    /// The usual course of its day.
    pub profile: Option<Profile>,
}

impl LearnedPolicy {
    /// The number of a service's days that are learned from.
    pub const DAYS: u32 = crate::profile::DAYS;

    /// Learns from `past`. The brisk rule is chosen if on the last day it would have cost less than the plain one, and lost no more.
    pub fn learn(past: &Trace, auto: &Autoscale, start: u32) -> Self {
        let reactive = Self { start, ..Self::default() };
        if !auto.learn {
            return reactive;
        }
        let day = past.between(past.end().saturating_sub(seconds(auto.day)), u32::MAX);
        let is_known = day.measured().count() as u64 * u64::from(day.step) * 2 >= u64::from(seconds(auto.day));
        let replayer = Replayer { trace: &day, auto, start, fixed: auto.min };
        let [usual, brisk] = [false, true].map(|follows_trend| replayer.with_policy(&Self { follows_trend, ..reactive.clone() }));
        let follows_trend = is_known && brisk.lost <= usual.lost && brisk.replicas < usual.replicas;
        Self { start, follows_trend, profile: Profile::fit(past, auto) }
    }

    /// Returns the seconds after which a service's lessons are learned again.
    pub fn lifetime(auto: &Autoscale) -> u32 {
        seconds(auto.day).div_ceil(8)
    }

    /// Returns the seconds for which replicas stay after they were last needed.
    pub fn scale_down_delay(&self, auto: &Autoscale) -> u32 {
        if self.follows_trend { (seconds(auto.scale_down_delay) * 3).div_ceil(5) } else { seconds(auto.scale_down_delay) }
    }

    /// Returns the seconds from a rise of the load until a new replica helps: the step that measures it, and the start.
    pub fn lead(&self, step: u32) -> u32 {
        self.start.saturating_add(step)
    }
}
