//! Runs one replica on this machine: as a process, a container or a virtual machine. It knows nothing of servers.
//!
//! The agent asks a [`driver`] for a [`launch`] spec, writes that to the replica's [`data`] directory, and starts a [`shim`]. The
//! shim supervises the replica and outlives the agent. For a container or a virtual machine, its child is a *monitor*, which passes
//! on output and signals. `guest` is the part that runs inside a virtual machine.
//!
//! Modules depend on each other in one direction: `shim` → `driver` → `guest` → `launch` → `data`.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::unused_result_ok))]

mod account;
pub mod accounts;
mod console;
mod context;
pub mod data;
pub mod driver;
pub mod freeze;
mod guest;
pub mod launch;
pub mod log;
pub mod network;
pub mod process;
pub mod shim;
mod start_error;
pub mod time;
mod volume_files;

pub use account::Account;
pub use start_error::StartError;
pub use volume_files::sync::wrap_imported_bind;
