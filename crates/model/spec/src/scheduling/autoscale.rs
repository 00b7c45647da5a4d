//! Horizontal autoscaling.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Millis, Name, Objective, QueryTarget, Service, ServiceName, Spec};

/// The horizontal autoscaling settings of a service.
///
/// [`Service::replicas`] is `min` in a file, and the chosen number in the applied spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Autoscale {
    /// The minimum number of replicas while the service is awake. `auto(min = 0)` sets it to 1, and sets `idle`.
    pub min: u32,
    /// The maximum number of replicas.
    pub max: u32,
    /// The time without requests after which the service scales to zero. Absent if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<Millis>,
    /// The target load per replica.
    pub target: LoadTarget,
    /// The maximum time for which replicas stay after they were last needed.
    pub scale_down_delay: Millis,
    /// The period of the load's seasonality.
    pub day: Millis,
    /// True to select the policy from the service's history and scale ahead of forecasts. Otherwise scaling is purely reactive.
    pub learn: bool,
    /// True if changes are only proposed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recommend: bool,
}

/// Per-replica load targets. The one that yields the highest replica count wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LoadTarget {
    /// CPU utilization, as a fraction of `cpu`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Level>,
    /// Requests per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<Level>,
    /// The p99 request latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Millis>,
    /// An SLO whose error budget must not be consumed by slow requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slo: Option<Name>,
    /// Targets for custom metrics, such as queue length.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metrics: BTreeMap<String, Level>,
    /// Targets for PromQL queries.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub queries: BTreeMap<Name, QueryTarget>,
}

impl LoadTarget {
    /// True if a target depends on the service's own metrics endpoint.
    pub fn needs_metrics(&self) -> bool {
        self.requests.is_some() || self.latency.is_some() || self.slo.is_some() || !self.metrics.is_empty()
    }
}

impl Autoscale {
    /// The default of [`Self::idle`] for `auto(min = 0)`.
    pub const IDLE: Millis = Millis::new(900_000);
    /// The default of [`Self::scale_down_delay`], which is that of Kubernetes.
    pub const SCALE_DOWN_DELAY: Millis = Millis::new(300_000);
    /// The default of [`Self::day`], and its largest value.
    pub const DAY: Millis = Millis::new(86_400_000);
    /// The default target for CPU, which is that of Kubernetes.
    pub const CPU: Level = Level(800);

    /// Creates the default settings.
    pub fn new(min: u32, max: u32) -> Self {
        let target = LoadTarget { cpu: Some(Self::CPU), ..LoadTarget::default() };
        Self {
            min,
            max,
            idle: None,
            target,
            scale_down_delay: Self::SCALE_DOWN_DELAY,
            day: Self::DAY,
            learn: true,
            recommend: false,
        }
    }

    /// Returns the lowest and the highest replica count, as `auto()` declares them.
    pub const fn bounds(&self) -> [u32; 2] {
        [if self.idle.is_some() { 0 } else { self.min }, self.max]
    }

    /// Clamps the replica count of a service that is awake to the configured bounds.
    pub fn clamp(&self, replicas: u32) -> u32 {
        replicas.min(self.max).max(self.min)
    }
}

impl Service {
    /// Returns the time without requests after which the service scales to zero; `None` if it never does.
    pub fn idle_timeout(&self) -> Option<Millis> {
        self.autoscale.as_ref()?.idle
    }

    /// True if the service scales to zero and has no replicas.
    pub fn is_asleep(&self) -> bool {
        self.replicas == 0 && self.idle_timeout().is_some()
    }

    /// Returns the highest replica count that the service can reach without a spec change.
    pub fn max_replicas(&self) -> u32 {
        self.autoscale.as_ref().map_or(self.replicas, |auto| auto.max.max(self.replicas))
    }

    /// Returns the fraction of its demand that the service may drop: the error budget of its strictest SLO, or else 0.001.
    pub fn error_budget(&self) -> f64 {
        self.objectives.values().map(Objective::budget).reduce(f64::min).unwrap_or(0.001)
    }

    /// True if the autoscaler has moved the replica count away from the declared one.
    pub fn is_autoscaled(&self) -> bool {
        self.autoscale.as_ref().is_some_and(|auto| auto.min != self.replicas)
    }
}

impl Spec {
    /// Returns those of `services` that scale to zero, each with its idle timeout.
    pub fn idle_timeouts<'a>(
        &self,
        services: impl IntoIterator<Item = &'a ServiceName>,
    ) -> BTreeMap<ServiceName, Millis> {
        let entry = |name: &ServiceName| self.services.get(name)?.idle_timeout().map(|idle| (name.clone(), idle));
        services.into_iter().filter_map(entry).collect()
    }

    /// Resets autoscaled services to their declared replica count.
    pub fn reset_autoscaled(&mut self) {
        for service in self.services.values_mut() {
            service.replicas = service.autoscale.as_ref().map_or(service.replicas, |auto| auto.min);
        }
    }
}

/// A number from 0.001 to 10^12, exact to three decimals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// See `Percent` for why this is deserialized through `Number`.
#[serde(try_from = "serde_json::Number", into = "f64")]
#[schemars(with = "f64")]
pub struct Level(u64);

/// A number that is out of range for [`Level`].
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error("invalid target {0}: must be from 0.001 to 10^12")]
pub struct InvalidLevel(f64);

impl TryFrom<f64> for Level {
    type Error = InvalidLevel;

    fn try_from(number: f64) -> Result<Self, InvalidLevel> {
        let thousandths = (number * 1e3).round();
        (1.0..=1e15).contains(&thousandths).then_some(Self(thousandths as u64)).ok_or(InvalidLevel(number))
    }
}

impl TryFrom<serde_json::Number> for Level {
    type Error = InvalidLevel;

    fn try_from(number: serde_json::Number) -> Result<Self, InvalidLevel> {
        number.as_f64().unwrap_or(f64::NAN).try_into()
    }
}

impl From<Level> for f64 {
    fn from(level: Level) -> Self {
        level.0 as Self / 1e3
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f64::from(*self).fmt(f)
    }
}
