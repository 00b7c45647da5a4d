//! Key performance indicators, objectives, and alerts.

use std::fmt;

use icefield_spec::{Millis, Name, Objective, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// The key performance indicators of services.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloReport {
    /// The version of the response's format.
    pub schema: u32,
    /// The time over which they are taken. Objectives have their own.
    pub window: Millis,
    /// The services, by name.
    pub services: Vec<ServiceSlos>,
}

/// The key performance indicators of one service. Each is absent if nothing was measured.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSlos {
    /// The service.
    pub service: ServiceName,
    /// The share of the time with a healthy replica, from 0 to 1.
    pub availability: Option<f64>,
    /// The number of replicas that have started.
    pub starts: u64,
    /// The mean time from a node's order to a healthy replica, downloads included, in seconds.
    pub start_seconds: Option<f64>,
    /// The longest of these times.
    pub slowest_start_seconds: Option<f64>,
    /// The number of requests.
    pub requests: Option<f64>,
    /// The share of requests that have failed, from 0 to 1.
    pub errors: Option<f64>,
    /// The declared deadline.
    pub deadline: Option<Millis>,
    /// The share of requests that have succeeded within the deadline, from 0 to 1.
    pub in_time: Option<f64>,
    /// The share of requests that may have been in time or late, within the errors of the clocks. The others have missed the
    /// deadline. Absent unless the service declares `deadline_from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indeterminate: Option<f64>,
    /// The mean jitter between its nodes and others, in seconds.
    pub jitter_seconds: Option<f64>,
    /// The reason why its own metrics could not be read lately.
    pub problem: Option<Line>,
    /// Its objectives.
    pub objectives: Vec<ObjectiveStatus>,
}

/// The state of an objective.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectiveStatus {
    /// Its name.
    pub name: Name,
    /// Its declaration.
    pub declared: Objective,
    /// The good share within its window, from 0 to 1; absent if nothing was measured.
    pub good: Option<f64>,
    /// The share of its error budget that is left. It is negative once the objective is missed.
    pub budget_left: f64,
    /// The pace at which the budget is used lately; at 1 it lasts exactly for the window.
    pub burn_rate: f64,
    /// The time until the budget is gone at that pace, if that is within the window.
    pub exhausted_in: Option<Millis>,
    /// The alert that is raised.
    pub alert: Option<Severity>,
}

/// The urgency of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Somebody should look within a day.
    Ticket,
    /// Somebody must act now.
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
