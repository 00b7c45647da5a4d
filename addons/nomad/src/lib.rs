//! The Nomad add-on: [`jobs`] compiles a spec to jobs without I/O, and `deploy` registers and follows them through the HTTP API.

mod cli;
mod client;
mod deploy;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]
pub mod jobs;

pub use cli::main;
