//! Quantities with their units, and points in time.

pub(crate) mod amount;
pub(crate) mod nanos;
pub(crate) mod quantity;
pub(crate) mod timestamp;
