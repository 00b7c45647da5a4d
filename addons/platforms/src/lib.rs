//! The library that the Kubernetes and Nomad add-ons share, to compile a spec for their platforms.
//!
//! Each setting is either translated, reported as a [`Difference`], or rejected because the workload could not run or would be less secure
//! than declared. Compilation is deterministic.
//!
//! # Terms
//!
//! - **difference**: a setting that another platform has no exact counterpart for.

pub mod command;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]
mod difference;
mod program_files;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]
pub mod workload;

pub use difference::{Difference, Findings, Rejected, summary};
pub use workload::{PackageFile, PackageFiles};
