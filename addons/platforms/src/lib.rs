//! The library that the Kubernetes and Nomad add-ons share, to compile a spec for their platforms.
//!
//! Each setting of a spec has one of three fates. It is translated; or it is reported as a [`Difference`]; or the spec is
//! refused, because the program could not run or would be less protected than declared. Equal input gives equal output.
//!
//! # Words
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
