//! Service level indicators (SLIs), objectives (SLOs) and alert severities.

use std::fmt;

use icefield_spec::{Millis, Name, Objective, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// The SLIs and SLOs of services.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloReport {
    /// The schema version of the response.
    pub schema: u32,
    /// The window of the SLIs. Each SLO has its own.
    pub window: Millis,
    /// The services, by name.
    pub services: Vec<ServiceSlos>,
}

/// The SLIs and SLOs of one service. An SLI is absent if there is no data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSlos {
    /// The service that these SLIs and SLOs describe.
    pub service: ServiceName,
    /// The fraction of the time with a healthy replica, from 0 to 1.
    pub availability: Option<f64>,
    /// The number of replicas that have started.
    pub starts: u64,
    /// The mean time from assignment to a healthy replica, including downloads, in seconds.
    pub start_seconds: Option<f64>,
    /// The maximum startup time, in seconds.
    pub slowest_start_seconds: Option<f64>,
    /// The number of requests.
    pub requests: Option<f64>,
    /// The fraction of requests that have failed, from 0 to 1.
    pub errors: Option<f64>,
    /// The declared deadline.
    pub deadline: Option<Millis>,
    /// The fraction of requests that have succeeded within the deadline, from 0 to 1.
    pub in_time: Option<f64>,
    /// The fraction of requests that clock error makes impossible to classify as in time or late. The rest missed the deadline. Absent
    /// unless the service declares `deadline_from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indeterminate: Option<f64>,
    /// The mean jitter between its nodes and others, in seconds.
    pub jitter_seconds: Option<f64>,
    /// A recent error from scraping its metrics.
    pub problem: Option<Line>,
    /// The status of the service's SLOs.
    pub objectives: Vec<ObjectiveStatus>,
}

/// The state of an SLO.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectiveStatus {
    /// The SLO's name.
    pub name: Name,
    /// The SLO as declared in the spec.
    pub declared: Objective,
    /// The ratio of good events in its window, from 0 to 1; absent if there is no data.
    pub good: Option<f64>,
    /// The fraction of its error budget that is left. It is negative once the SLO is missed.
    pub budget_left: f64,
    /// The recent burn rate; at 1, the budget lasts exactly for the window.
    pub burn_rate: f64,
    /// The time until the budget is exhausted at that rate, if within the window.
    pub exhausted_in: Option<Millis>,
    /// The severity of the firing alert, if any.
    pub alert: Option<Severity>,
}

/// The severity of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Needs attention within a day.
    Ticket,
    /// Needs immediate action.
    Page,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ticket => "ticket",
            Self::Page => "page",
        })
    }
}
