//! The node agent: starts, watches, health-checks and stops the replicas of one node as its plan says.
//!
//! An [`Agent`] follows its node's generation, keeps the newest one on disk and uses that while no server answers. Each replica
//! runs under its own supervisor ([`shim_main`]), so it outlives the agent, and the next agent adopts it. `core` decides what to do
//! next without touching processes or clocks; the other modules carry that out.
//!
//! # Words
//!
//! - **monitor**: the process that stands for a container or a virtual machine below its shim.
//! - **log sink**: a destination outside the cluster that gets the output of replicas.
//! - **activation**: the switch of a node to another NixOS system, and back if the new one fails.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod accounts;
mod activation;
mod agent;
mod agent_loop;
mod api;
mod closures;
mod config;
mod core;
mod data;
mod discovery;
mod driver;
mod error;
mod exchange;
mod files;
mod generation;
mod guest;
mod host;
mod log_sinks;
mod mesh;
mod metrics;
mod nftables;
mod probe;
mod process;
mod replica;
mod secrets;
mod servers;
mod session;
mod shim;
mod shutdown;
mod systemd;
mod time;
mod usage;
mod volumes;

pub use accounts::{SERVICE_UIDS, ServiceUsers};
pub use activation::{Activation, ActivationInput, SystemConfig};
pub use agent::Agent;
pub use config::{AgentConfig, DnsConfig};
pub use core::Timings;
pub use data::format::check_format;
pub use driver::GuestConfig;
pub use error::AgentError;
pub use exchange::ExchangeConfig;
pub use generation::accept_any_generation;
pub use host::{FIREWALL_TABLE, HostConfig, is_public};
pub use icefield_nix::{NixConfig, Sources};
pub use replica::ended_logs::EndedLogLimits;
pub use replica::kill_all;
pub use servers::Security;
pub use shim::{LogLimits, shim_main};
pub use shutdown::Shutdown;
pub use systemd::{SystemdConfig, SystemdManager};
pub use time::Uptime;
