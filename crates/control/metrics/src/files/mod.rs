//! Deterministically generated configuration for Prometheus, Grafana and OpenSLO.

mod grafana;
mod prometheus;
mod rules;

pub use self::grafana::grafana_dashboards;
pub use self::prometheus::prometheus_config;
pub use self::rules::{openslo, prometheus_rules};

/// A file's path and its text.
pub type NamedText = (String, String);

/// Quotes a string as a YAML scalar.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
