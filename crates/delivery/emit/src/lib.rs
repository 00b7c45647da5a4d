//! Node configs written as files, with one module for each [`Target`].
//!
//! Emitting has no side effects: it returns files as text, and the caller writes them. Equal input gives equal bytes. A
//! change of a service only changes the files of this service and of the nodes that run it.
//!
//! An [`Emitter`] returns the files that the nodes share ([`Emitter::shared`]) and the files of each single node
//! ([`Emitter::node`]). Several threads can use it at once, which is faster for a large fleet. [`emit`] does everything
//! in one call.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod calendar;
mod check;
mod emitter;
mod error;
mod exec_context;
mod file;
mod files;
mod fleet;
mod limits;
mod network;
mod nix;
mod package;
mod replica;
mod sandbox;
mod secrets;
mod systemd;
mod target;
mod target_writer;
mod time;
mod volumes;

pub use emitter::{Emitter, emit};
pub use error::EmitError;
pub use file::{File, Tree};
pub use network::{agentless_warnings, use_node_ports};
pub use nix::{MODULE_SOURCES, base_files, module_files, nix_string};
pub use systemd::time_files;
pub use target::{Target, UnknownTarget};
pub use time::CHRONY_SOCKET;
