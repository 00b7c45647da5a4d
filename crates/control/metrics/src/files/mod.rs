//! Files for other programs. Equal specs give equal files.

mod grafana;
mod prometheus;
mod rules;

pub use self::grafana::grafana_dashboards;
pub use self::prometheus::prometheus_config;
pub use self::rules::{openslo, prometheus_rules};

/// A file's path and its text.
pub type NamedText = (String, String);

/// Returns a text as a scalar of YAML.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
