//! Metrics, SLOs, alerts and log export.

pub(crate) mod log_sink;
pub(crate) mod objective;
pub(crate) mod query;
pub(crate) mod telemetry;
