//! Common ground of the libraries behind `icefield`'s commands: `build`, `gitops`, `fleet` and `dev-cluster`.
//!
//! They act for a user, so they fail with a [`CommandError`], which has causes, hints and an exit code, and they tell a
//! [`Reporter`] about their progress. They parse no arguments and print nothing.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod client;
pub mod environment;
mod error;
pub mod exit_code;
pub mod format;
pub mod local_secret;
pub mod paint;
pub mod private_files;
mod reporter;
pub mod rollout;
pub mod token_argument;

pub use error::CommandError;
pub use reporter::{MessageKind, Reporter};

/// The default entry file of a project directory.
pub const ROOT_FILE: &str = "icefield.star";
