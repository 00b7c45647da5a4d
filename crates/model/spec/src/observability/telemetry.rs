use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{HttpEndpoint, Millis, SecretName};

/// The settings for metrics, traces and alerts. Its secrets are those without a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Telemetry {
    /// The minimum scrape interval. Large fleets are scraped less often.
    pub interval: Millis,
    /// The OpenTelemetry collector that gets metrics and traces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub export: Option<HttpEndpoint>,
    /// The Prometheus for charts, autoscaling and canary analysis.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prometheus: Option<HttpEndpoint>,
    /// The receivers of alerts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<AlertReceiver>,
    /// The URL that the leader posts heartbeats to. The receiver alerts when they stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_mans_switch: Option<HttpEndpoint>,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self {
            interval: Millis::new(10_000),
            export: None,
            prometheus: None,
            alerts: Vec::new(),
            dead_mans_switch: None,
        }
    }
}

impl Telemetry {
    /// Returns the names of all secrets that it uses.
    pub fn secrets(&self) -> BTreeSet<&SecretName> {
        let mut endpoints: Vec<&HttpEndpoint> =
            self.export.iter().chain(&self.prometheus).chain(&self.dead_mans_switch).collect();
        let mut secrets = BTreeSet::new();
        for receiver in &self.alerts {
            match receiver {
                AlertReceiver::Webhook { endpoint } => endpoints.push(endpoint),
                AlertReceiver::Email(email) => secrets.extend(&email.login),
                AlertReceiver::Command { .. } => {}
            }
        }
        secrets.extend(endpoints.into_iter().flat_map(|endpoint| endpoint.secret_headers.values()));
        secrets
    }
}

/// A destination of alerts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum AlertReceiver {
    /// An HTTP server that gets each alert as JSON.
    Webhook {
        /// The webhook's URL and request headers.
        endpoint: HttpEndpoint,
    },
    /// Email recipients.
    Email(EmailReceiver),
    /// A program on the leader that reads each alert as JSON.
    Command {
        /// The name of a program in the server's directory for alerts, and its arguments.
        command: Vec<String>,
    },
}

/// The settings for sending alerts by email.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EmailReceiver {
    /// The addresses of the recipients.
    pub to: Vec<String>,
    /// The address of the sender.
    pub sender: String,
    /// The mail server: `smtps://HOST`, `smtp://HOST:587?tls=required`, or `smtp://HOST` without TLS.
    pub server: String,
    /// The secret with `USER:PASSWORD` for the mail server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<SecretName>,
}
