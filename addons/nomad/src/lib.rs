//! The Nomad add-on: [`jobs`] compiles a spec to jobs without I/O. Through the HTTP API, `deploy` registers them, `state` follows
//! them, and `rollout` rolls them back or retries them by the versions that `history` has tagged.

mod cli;
mod client;
mod deploy;
mod history;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]
pub mod jobs;
mod rollout;
mod state;

pub use cli::main;
