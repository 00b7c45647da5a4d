//! The log files of replicas: rotation, and the index of timestamps.

mod rotation;
mod times;

pub use rotation::{LogLimits, RotatingLog, rotated};
pub use times::TimestampReader;
