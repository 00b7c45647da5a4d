use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Millis, Name};

/// The endpoint at which each replica serves Prometheus or OpenMetrics metrics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsEndpoint {
    /// The path, starting with `/`.
    pub path: String,
    /// The name of one of the service's ports.
    pub port: Name,
    /// The histogram with the durations of requests in seconds; by default those of [`Self::REQUEST_METRICS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_metric: Option<String>,
}

impl MetricsEndpoint {
    /// The usual names of the histogram of requests: that of the Prometheus libraries, and that of OpenTelemetry.
    pub const REQUEST_METRICS: [&str; 2] = ["http_request_duration_seconds", "http_server_request_duration_seconds"];
    /// The labels that may have the HTTP status of requests. A status from 500 to 599 is an error.
    pub const STATUS_LABELS: [&str; 4] = ["code", "status", "status_code", "http_response_status_code"];

    /// Returns the names that the histogram of requests may have.
    pub fn request_metrics(&self) -> Vec<&str> {
        self.request_metric.as_deref().map_or_else(|| Self::REQUEST_METRICS.into(), |name| vec![name])
    }
}

/// A service level objective (SLO): a target ratio of good events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Objective {
    /// The SLO target, in percent.
    pub objective: Percent,
    /// The latency threshold. Without it, only errors and outages consume the error budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency: Option<Millis>,
    /// The rolling window.
    pub window: Millis,
    /// True if the fleet declares it for a team's service. Set by the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherited: bool,
}

impl Objective {
    /// The shortest window.
    pub const MIN_WINDOW: Millis = Millis::new(3_600_000);
    /// The maximum and default window, which equals the metrics retention.
    pub const MAX_WINDOW: Millis = Millis::new(30 * 24 * 3_600_000);
    /// The maximum number of SLOs of one service.
    pub const MAX_PER_SERVICE: usize = 8;
    /// The maximum number of SLOs of one namespace.
    pub const MAX_PER_NAMESPACE: usize = 100;
    /// The maximum number of SLOs of all namespaces together, and of the services without one.
    pub const MAX_TOTAL: usize = 1_000;

    /// Returns the error budget as a fraction from 0 to 1.
    pub fn budget(&self) -> f64 {
        f64::from(Percent::SCALE - self.objective.0) / f64::from(Percent::SCALE)
    }
}

/// A percentage strictly between 0 and 100, with four decimal places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// Starlark turns on `arbitrary_precision` of `serde_json`. With it, an `f64` cannot be read inside of a tagged enum, such as a
// command in the log.
#[serde(try_from = "serde_json::Number", into = "f64")]
#[schemars(with = "f64")]
pub struct Percent(u32);

impl Percent {
    const SCALE: u32 = 1_000_000;

    /// Returns the percentage as a fraction from 0 to 1.
    pub fn fraction(self) -> f64 {
        f64::from(self.0) / f64::from(Self::SCALE)
    }
}

/// A number that is out of range for [`Percent`].
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error("{0} is not a percentage above 0 and below 100")]
pub struct InvalidPercent(f64);

impl TryFrom<f64> for Percent {
    type Error = InvalidPercent;

    fn try_from(percent: f64) -> Result<Self, InvalidPercent> {
        let parts = (percent * 10_000.0).round();
        match (1.0..f64::from(Self::SCALE)).contains(&parts) {
            true => Ok(Self(parts as u32)),
            false => Err(InvalidPercent(percent)),
        }
    }
}

impl TryFrom<serde_json::Number> for Percent {
    type Error = InvalidPercent;

    fn try_from(percent: serde_json::Number) -> Result<Self, InvalidPercent> {
        percent.as_f64().unwrap_or(f64::NAN).try_into()
    }
}

impl From<Percent> for f64 {
    fn from(percent: Percent) -> Self {
        Self::from(percent.0) / 10_000.0
    }
}

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", f64::from(*self))
    }
}
