//! Pulls manifests and blobs from OCI registries, and finds the user's credentials for them.
//!
//! `oci-client` speaks the protocol. It buffers manifests, tokens and error responses without bound, so a [`Repository`] makes each
//! request in a worker process with limited memory and time. That process calls [`worker_main`].

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod credentials;
mod endpoint;
mod error;
mod repository;
mod worker;

pub use credentials::{CredentialError, find_credentials};
pub use endpoint::Endpoint;
pub use error::RegistryError;
pub use repository::Repository;
pub use worker::{WORKER_SUBCOMMAND, worker_main};
