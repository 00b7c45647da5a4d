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
//! | [`rebalance`], `solvers` | evictions, and the search for them | the command line |
//! | `prometheus`, `sync` | metrics; the node risks, Istio weights and reservations that follow from them | the command line |
//! | [`clock`] | the label with the grade of a node's clock | each node |
//!
//! # Terms
//!
//! - **scheduler**: the controller that assigns Kubernetes pods to nodes using Icefield's placement engine.
//!
//! # Invariants
//!
//! - Only objects that Icefield applied for the same stack are pruned, and never those that hold data.
//! - Rollout state is stored in a workload annotation. Writes are conditional on `resourceVersion`, so the scheduler and any number of
//!   commands can reconcile concurrently.
//! - The scheduler never binds a pod, and only gates pods while there is a leader.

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
mod prometheus;
pub mod rebalance;
pub mod rollouts;
mod solvers;
mod sync;

pub use api::{ApiError, Kubernetes};
pub use cli::main;
