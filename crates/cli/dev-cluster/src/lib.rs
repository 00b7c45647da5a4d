//! A whole cluster on one machine, for `icefield dev`.
//!
//! [`DevCluster`] supervises servers and agents as child processes, each agent with a loopback address and a port range of its own.
//! [`Layout`] is its data directory, and [`Registry`] lets other commands find it.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod apply_loop;
mod cluster;
mod forwarders;
mod git;
mod layout;
mod power;
mod process;
mod registry;
mod reserved_port;
mod runnable;
mod sample;
mod secrets;
mod slots;
mod stop;
mod watched_files;

pub use apply_loop::{apply, set_provided, wait_for_agents};
pub use cluster::DevCluster;
pub use forwarders::Forwarders;
pub use git::{DevGit, RunningGit};
pub use layout::{Layout, Running, RunningNode, RunningServer};
pub use power::{cut_power, restore_power};
pub use registry::Registry;
pub use reserved_port::listen;
pub use runnable::skip_unrunnable;
pub use sample::{MAX_AGENTS, nodes_to_start};
pub use secrets::{DevSecrets, UNSET_SECRET_PREFIX};
pub use stop::{remove_leftovers, stop, sweep};
pub use watched_files::WatchedFiles;
