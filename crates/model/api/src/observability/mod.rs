//! Status, events, logs and metrics.

pub(crate) mod archived_log;
pub(crate) mod condition;
pub(crate) mod counters;
pub(crate) mod dashboard;
pub(crate) mod event;
pub(crate) mod log_entry;
pub(crate) mod log_sink;
pub(crate) mod sample;
pub(crate) mod series;
pub(crate) mod slo;
pub(crate) mod status;
pub(crate) mod usage;
