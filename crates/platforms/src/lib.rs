//! Compiles a spec for other orchestrators: to objects of Kubernetes and Istio, and to jobs of Nomad.
//!
//! Each setting of a spec has one of three fates. It is translated; or it is reported as a [`Difference`]; or the spec is
//! refused, because the program could not run or would be less protected than declared. Equal input gives equal output.
//!
//! # Words
//!
//! - **difference**: a setting that another platform has no exact counterpart for.
//!
//! # Invariants, also of `icefield-bridge`
//!
//! - Each setting is translated, reported as a difference, or refused.
//! - Only objects that Icefield has applied for the same declaration are pruned, and none with data.
//! - The state of a rollout on Kubernetes is an annotation of its workload. Each write names the version that it has read, so the bridge
//!   and any number of commands may take steps at once.
//! - The bridge never binds a pod, and gives a gate only while an instance leads.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod difference;
pub mod kubernetes;
pub mod nomad;
mod workload;

pub use difference::{Difference, Refused, summary};
pub use workload::{PackageFile, PackageFiles};
