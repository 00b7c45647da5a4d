//! Placement and autoscaling.

pub(crate) mod autoscaling;
pub(crate) mod explain;
pub(crate) mod rebalance;
pub(crate) mod sizes;
