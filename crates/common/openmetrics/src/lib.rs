//! The OpenMetrics text format: [`exposition`] writes Icefield's metrics, [`text`] parses those of services, and [`summary`] reduces
//! a scrape to the sample that an agent reports.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod exposition;
pub mod summary;
pub mod text;

use icefield_spec::ServiceName;

/// Returns the value of the label `namespace`. Dashboards for Kubernetes expect one for everything.
pub fn namespace_of(service: &ServiceName) -> &str {
    service.namespace().unwrap_or("default")
}
