//! The Kubernetes add-on.
//!
//! | module | purpose | runs in |
//! |---|---|---|
//! | [`manifests`] | a spec as objects of Kubernetes and Istio; no I/O | the command line |
//! | [`import`] | objects as Starlark; no I/O | the command line |
//! | [`deploy`] | plans, server-side apply and pruning | the command line |
//! | [`rollouts`] | the steps of rollouts, and their status | both |
//! | [`model`] | pods and nodes as input of the placement engine; no I/O | both |
//! | [`controller`] | the webhook, the election, and the removal of scheduling gates | the Icefield scheduler |
//! | [`install`] | the Icefield scheduler's own objects and permissions | the command line |
//! | [`rebalance`], [`advice`] | evictions; risks of nodes and reservations | the command line |
//! | [`clock`] | the label with the grade of a node's clock | each node |
//!
//! # Terms
//!
//! - **scheduler**: the controller that has the placement engine choose the nodes of pods in a Kubernetes cluster.
//!
//! # Invariants
//!
//! - Only objects that Icefield has applied for the same stack are pruned, and none with data.
//! - The state of a rollout on Kubernetes is an annotation of its workload. Each write names the version that it has read, so the Icefield
//!   scheduler
//!   and any number of commands may take steps at once.
//! - The Icefield scheduler never binds a pod, and gives a gate only while an instance is the leader.

pub mod advice;
mod api;
mod cli;
pub mod clock;
pub mod controller;
pub mod deploy;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]
pub mod import;
pub mod install;
mod kinds;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]
pub mod manifests;
pub mod model;
pub mod rebalance;
pub mod rollouts;

pub use api::{ApiError, Kubernetes};
pub use cli::main;
