//! Everything that talks to a running Kubernetes cluster.
//!
//! | module | purpose | runs in |
//! |---|---|---|
//! | [`deploy`] | plans, server-side apply and pruning | the command line |
//! | [`rollouts`] | the steps of rollouts, and their status | both |
//! | [`model`] | pods and nodes as input of the placement engine; no I/O | both |
//! | [`controller`] | the webhook, the election, and the lifting of scheduling gates | the bridge |
//! | [`install`] | the bridge's own objects and permissions | the command line |
//! | [`rebalance`], [`advice`] | evictions; risks of nodes and reservations | the command line |
//! | [`clock`] | the label with the grade of a node's clock | each node |
//!
//! # Words
//!
//! - **bridge**: the controller that has the placement engine choose the nodes of pods in a Kubernetes cluster.

pub mod advice;
mod api;
pub mod clock;
pub mod controller;
pub mod deploy;
pub mod install;
mod kinds;
pub mod model;
pub mod rebalance;
pub mod rollouts;

pub use api::{ApiError, Kubernetes};
