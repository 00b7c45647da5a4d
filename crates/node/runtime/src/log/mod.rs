//! The log files of replicas: rotation, and the index of timestamps.

mod rotation;
mod times;

pub use rotation::{LogLimits, RotatingLog, copy_truncate, rotated};
pub use times::{TimestampReader, record_time};
