//! PromQL queries that drive autoscaling and canary analysis.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Number;

use crate::{Level, Millis, Service, ServiceName, Spec};

/// An instant query for the Prometheus of [`crate::Telemetry`]. Its result must be one number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Query {
    /// The expression. `$revision` stands for the revision that the service is being updated to, or else has.
    pub promql: String,
    /// The age at which the newest sample of one of its selectors is stale.
    pub max_age: Millis,
}

impl Query {
    /// The default of [`Self::max_age`]: two scrapes at the default interval of Prometheus.
    pub const MAX_AGE: Millis = Millis::new(120_000);
}

/// An autoscaling target: the service needs the query's result divided by `per_replica`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QueryTarget {
    /// The query for the load of the whole service.
    pub query: Query,
    /// The load for one replica.
    pub per_replica: Level,
}

/// A query whose result must stay within bounds while canaries bake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CanaryCheck {
    /// The query.
    pub query: Query,
    /// The lowest result that passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<Number>,
    /// The highest result that passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<Number>,
}

/// The bound of a [`CanaryCheck`] that a result is beyond.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ViolatedBound {
    /// The result is below this.
    Min(f64),
    /// The result is above this.
    Max(f64),
}

impl CanaryCheck {
    /// Returns the bound that `value` is beyond, if any.
    pub fn violation(&self, value: f64) -> Option<ViolatedBound> {
        match self.bounds() {
            [Some(min), _] if value < min => Some(ViolatedBound::Min(min)),
            [_, Some(max)] if value > max => Some(ViolatedBound::Max(max)),
            _ => None,
        }
    }

    pub(crate) fn bounds(&self) -> [Option<f64>; 2] {
        [&self.min, &self.max].map(|bound| bound.as_ref()?.as_f64())
    }
}

impl fmt::Display for ViolatedBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Min(min) => write!(f, "below its min of {min}"),
            Self::Max(max) => write!(f, "above its max of {max}"),
        }
    }
}

impl Service {
    /// True if its autoscaling or its canary analysis queries Prometheus.
    pub fn has_queries(&self) -> bool {
        !self.update.analysis.is_empty() || self.autoscale.as_ref().is_some_and(|auto| !auto.target.queries.is_empty())
    }
}

impl Spec {
    /// True if a service may query Prometheus. That has the metrics of all tenants, so a namespace needs a grant.
    pub fn may_query(&self, service: &ServiceName) -> bool {
        service.namespace().is_none_or(|own| self.namespaces.get(own).is_some_and(|quota| quota.prometheus))
    }
}
