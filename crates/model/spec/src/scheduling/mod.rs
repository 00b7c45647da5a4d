//! Placement constraints, priorities and autoscaling.

pub(crate) mod autoscale;
pub(crate) mod autosize;
pub(crate) mod condition;
pub(crate) mod policy;
pub(crate) mod priorities;
pub(crate) mod reserve;
pub(crate) mod rules;
