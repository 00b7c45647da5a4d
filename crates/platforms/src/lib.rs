//! Compiles a spec for other orchestrators: to objects of Kubernetes and Istio, and to jobs of Nomad.
//!
//! Each setting of a spec has one of three fates. It is translated; or it is reported as a [`Difference`]; or the spec is
//! refused, because the program could not run or would be less protected than declared. Equal input gives equal output.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod difference;
pub mod kubernetes;
pub mod nomad;
mod workload;

pub use difference::{Difference, Refused, summary};
pub use workload::{PackageFile, PackageFiles};
