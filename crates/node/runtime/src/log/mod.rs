//! The log files of replicas: rotation, and the index of timestamps.

mod rotation;
mod times;

pub use rotation::{LogLimits, RotatingLog, make_room, rotated};
pub use times::{LineTimes, record_time};
