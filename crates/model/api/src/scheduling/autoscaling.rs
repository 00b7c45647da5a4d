//! Autoscaling: the reasons for scaling, forecasts, and replays of past load.

use std::fmt;

use icefield_spec::{Autoscale, Millis, ServiceName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The reason for a change of a service's number of replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScaleReason {
    /// The measured load is off its target.
    Load {
        /// The target metric that requires the most replicas, such as `cpu`.
        signal: String,
        /// The load of the replicas before the change, in percent of the target.
        percent: u32,
    },
    /// The load trend will exceed capacity before a new replica can start.
    Rising {
        /// The lead time until a new replica takes load.
        lead: Millis,
    },
    /// The daily pattern predicts a load increase.
    Expected {
        /// The lead time until a new replica takes load.
        lead: Millis,
    },
    /// The learned policy keeps spare replicas.
    Headroom {
        /// The spare replicas, in percent of those that the load needs.
        percent: u32,
    },
    /// Replicas that were added fit on no node, or exceed a quota.
    NoCapacity,
    /// The service has had no requests, and scales to zero.
    Idle {
        /// Its idle timeout.
        idle: Millis,
    },
    /// A request, a rollout or a caller needs a service that was scaled to zero.
    Demand,
}

impl fmt::Display for ScaleReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Load { signal, percent } => write!(f, "the load is at {percent}% of the target for {signal}"),
            Self::Rising { lead } => write!(f, "the load is rising, and will need the extra replicas within {lead}"),
            Self::Expected { lead } => write!(f, "the load is forecast to need the extra replicas within {lead}"),
            Self::Headroom { percent } => write!(f, "the learned policy keeps {percent}% headroom for this load"),
            Self::NoCapacity => f.write_str("not enough node capacity or quota for more"),
            Self::Idle { idle } => write!(f, "idle for {idle}"),
            Self::Demand => f.write_str("woken on demand"),
        }
    }
}

/// The reason why the autoscaler cannot match a service's replica count to its load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScalingBlocker {
    /// A target metric has no data.
    Unmeasured,
    /// The service has reached its maximum replica count.
    AtMax,
    /// Additional replicas could not be placed recently.
    NoCapacity,
    /// A user has pinned the replica count.
    Pinned,
}

impl fmt::Display for ScalingBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unmeasured => "no metrics for its target, so scale-down is suspended",
            Self::AtMax => "its load needs more replicas than its max",
            Self::NoCapacity => "its load needs more replicas than there is capacity for",
            Self::Pinned => "its replica count is pinned by `icefield service scale` until `--reset`",
        })
    }
}

/// An autoscaling rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScalingRule {
    /// A fixed replica count.
    Fixed,
    /// The reactive rule of the Kubernetes Horizontal Pod Autoscaler.
    Hpa,
    /// A fixed replica count, sized as by the Kubernetes Vertical Pod Autoscaler.
    Vpa,
    /// The reactive rule with the next hour's forecast as a floor, like AWS predictive scaling.
    Predictive,
    /// The rule that did best on the day before, and forecasts: `auto()`.
    Icefield,
}

impl ScalingRule {
    /// All rules.
    pub const ALL: [Self; 5] = [Self::Fixed, Self::Hpa, Self::Vpa, Self::Predictive, Self::Icefield];

    /// Returns the display name.
    pub const fn name(self) -> &'static str {
        ["fixed", "HPA", "VPA", "predictive", "Icefield"][self as usize]
    }
}

/// The effect of a service's forecasts on autoscaling, or the reason why they are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ForecastStatus {
    /// Forecasts trigger scale-ups.
    Used,
    /// The service has `learn = False`.
    Off,
    /// The service has fewer than two days of load history, or no daily pattern.
    NoPattern,
    /// No forecast is needed, because replicas start faster than the load is sampled.
    QuickStart,
    /// Recent forecasts overestimated the load.
    Inaccurate,
}

/// The policy that sets a service's replica count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScalingPolicy {
    /// True if it adds replicas while the load rises. Otherwise it is reactive.
    pub follows_trend: bool,
    /// The time for which it keeps surplus replicas before scaling down.
    pub scale_down_delay: Millis,
    /// The spare replicas that reinforcement learning chooses now, in percent of the need. Absent unless that has won on the service's
    /// history.
    pub headroom_percent: Option<u32>,
}

impl fmt::Display for ScalingPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = if self.follows_trend { "trend-following" } else { "reactive" };
        write!(f, "{rule}, scales down after {}", self.scale_down_delay)?;
        match self.headroom_percent {
            Some(percent) => write!(f, "; reinforcement learning adds headroom, now {percent}%"),
            None => Ok(()),
        }
    }
}

/// The past and forecast load of a service, and the autoscaler's reaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Forecast {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the autoscaled service.
    pub service: ServiceName,
    /// The service's autoscaling settings.
    pub autoscale: Autoscale,
    /// The current replica count.
    pub replicas: u32,
    /// The recommended replica count; absent if the autoscaler applies it itself.
    pub proposed: Option<u32>,
    /// The replicas that its load needs now; absent if that is not measured.
    pub need: Option<f32>,
    /// The reason why the replica count does not match the load.
    pub blocker: Option<ScalingBlocker>,
    /// The policy that acts.
    pub policy: ScalingPolicy,
    /// The 99th percentile of its replicas' startup time.
    pub start: Millis,
    /// The usage of its forecasts.
    pub forecasts: ForecastStatus,
    /// The number of forecasts that called for a scale-up during this leader's term.
    pub judged: u32,
    /// The number of evaluated forecasts that overestimated the load.
    pub too_high: u32,
    /// The last day, oldest first.
    pub past: Vec<PastLoad>,
    /// The next day; empty without a pattern.
    pub expected: Vec<ExpectedLoad>,
    /// The next changes if the load is as expected: the time of each, and the number of replicas from then on.
    pub changes: Vec<(Timestamp, u32)>,
}

/// The load in a past interval. Each value is the interval's peak, and absent if there is no data.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PastLoad {
    /// The start of the interval.
    pub at: Timestamp,
    /// The replicas that the load needed.
    pub need: Option<f32>,
    /// The healthy replicas.
    pub healthy: Option<f32>,
}

/// The forecast load in a future interval, in replicas.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExpectedLoad {
    /// The start of the interval.
    pub at: Timestamp,
    /// The forecast peak.
    pub need: f32,
    /// The 80 % prediction interval, from past days.
    pub band: [f32; 2],
}

/// The results of all rules on a service's own history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Replay {
    /// The schema version of the response.
    pub schema: u32,
    /// The name of the autoscaled service.
    pub service: ServiceName,
    /// The settings for the rules: its own, or the usual ones if it has a fixed number.
    pub autoscale: Autoscale,
    /// The number of replicas of [`ScalingRule::Fixed`].
    pub fixed: u32,
    /// The duration covered by measurements.
    pub measured: Millis,
    /// The time that a replica takes to start.
    pub start: Millis,
    /// The fraction of the demand that may be lost, from 0 to 1.
    pub budget: f64,
    /// The result of each rule.
    pub outcomes: Vec<RuleOutcome>,
    /// The cheapest of Icefield's rules that stays within the budget, or else the one that lost the least demand.
    pub proposed: ScalingRule,
}

/// The result of one rule.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RuleOutcome {
    /// The simulated autoscaling policy.
    pub rule: ScalingRule,
    /// The mean number of replicas of the declared size, including those that were starting.
    pub replicas: f64,
    /// The fraction of their capacity that was not used, from 0 to 1.
    pub unused: f64,
    /// The fraction of the demand that was beyond the capacity of the ready replicas, from 0 to 1.
    pub lost: f64,
    /// The number of changes.
    pub changes: u32,
}
