//! The life cycle of a cluster's machines: provisioning, autoscaling and upgrades.
//!
//! `icefield-provision` has the mechanisms for one machine. This crate orders them across many, and coordinates with the cluster, so
//! that a machine is drained before it is destroyed and an upgrade never costs the quorum.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod autoscaler;
pub mod cloud;
pub mod drain;
pub mod join;
mod known_cluster;
pub mod kubernetes;
#[cfg(target_os = "linux")]
pub mod local;
pub mod pool_image;
pub mod ssh_keys;
pub mod upgrade;
