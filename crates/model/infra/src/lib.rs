//! The infrastructure that a file declares alongside its spec: clouds, Kubernetes machines and Windows machines.
//!
//! It stays on the operator's workstation, so servers need no cloud credentials. This crate does no I/O: it validates the configuration and
//! generates files. `icefield-provision` runs the tools.
//!
//! | module | purpose |
//! |---|---|
//! | `config` | the types that the language fills in |
//! | `reference` | references within the strings of settings |
//! | `cloud` | the resources that make one machine, for each cloud |
//! | `catalog` | the resource types of providers, and the machine types of clouds |
//! | `check`, `graph` | errors, and the dependencies between resources |
//! | `terraform` | the `.tf.json` files, in groups and states |
//! | `kubernetes` | pools of Kubernetes machines, and their NixOS modules |
//! | `wsl` | the files for Windows machines |
//!
//! # Terminology
//!
//! - **infrastructure**: what a file declares alongside its spec: resources of clouds, Kubernetes machines, Windows machines, switches and
//!   flows.
//!
//! # Invariants, also of `icefield-provision`
//!
//! - The infrastructure stays on the operator's workstation. Servers get neither it nor a cloud's credentials.
//! - A machine's resource and state follow from its number alone, so a new count touches no other machine.
//! - No plan of Terraform is applied that destroys a machine which still serves, or more than was shown (`machine/cloud/steps.rs`).

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod catalog;
mod check;
mod cloud;
mod config;
mod graph;
mod kubernetes;
mod reference;
mod terraform;
mod wsl;

pub use catalog::{MachineSize, UnknownMachineType};
pub use check::{InfraError, Subject};
pub use cloud::{Cloud, CloudMachine};
pub use config::{Backend, CloudPool, Infrastructure, Output, Provider, Resource, Role, Settings};
pub use kubernetes::{ControlPlane, Endpoint, KubernetesPool, KubernetesRole, WorkerCredentials};
pub use reference::{Address, Reference, Target, find_reference};
pub use terraform::{Layout, MachineAddress, Machines, State, secret_variable};
pub use wsl::Wsl;

/// A file: its path with `/` as separator, and its text.
pub type NamedFile = (String, String);
