//! The node agent: starts, monitors, health-checks and stops the replicas of one node according to its node config.
//!
//! An [`Agent`] watches its node's generation, and persists the newest one for use while no server is reachable. Each replica runs under
//! its own supervisor ([`shim_main`]), so it survives an agent restart and is then adopted. `core` holds the pure reconciliation logic; the
//! other modules execute its decisions.
//!
//! # Words
//!
//! - **log sink**: a destination outside the cluster that gets the output of replicas.
//! - **activation**: the switch of a node to another NixOS system, and back if the new one fails.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::unused_result_ok))]

mod activation;
mod agent;
mod agent_loop;
mod api;
mod backups;
mod closures;
mod config;
mod demand;
mod discovery;
mod disk_guard;
mod driver_checks;
mod error;
mod exchange;
mod files;
mod floating_ip;
mod format;
mod generation;
mod host;
mod log_sinks;
mod mesh;
mod metrics;
mod network;
mod nftables;
mod outbox;
mod probe;
mod replica;
mod secrets;
mod servers;
mod session;
mod shim;
mod shutdown;
mod usage;
mod volumes;

pub use activation::{Activation, ActivationInput, SystemConfig};
pub use agent::Agent;
pub use config::{AgentConfig, DnsConfig};
pub use driver_checks::DriverResults;
pub use error::AgentError;
pub use exchange::ExchangeConfig;
pub use format::check_format;
pub use generation::accept_any_generation;
pub use host::HostConfig;
pub use icefield_agent_core::Timings;
pub use icefield_datapath::TABLE as FIREWALL_TABLE;
pub use icefield_nix::{NixConfig, Sources};
pub use icefield_runtime::accounts::{SERVICE_UIDS, ServiceUsers};
pub use icefield_runtime::driver::GuestConfig;
pub use icefield_runtime::log::LogLimits;
pub use icefield_runtime::time::Uptime;
pub use replica::archived_logs::LogRetention;
pub use replica::kill_all;
pub use servers::Security;
pub use shim::shim_main;
pub use shutdown::Shutdown;
