//! Runs `nix(…)` replicas as units of the machine's systemd.
//!
//! `machine` and `drop_in` determine the unit files, `unit_files` writes and removes them, and `manager` calls `systemctl`.
//!
//! ```text
//! icefield-<node>-web-0-<revision>.target    the replica
//! icefield-<node>-web-<revision>@0.service   its program
//! icefield-….service.d/50-icefield.conf      command, environment, limits, log
//! ```
//!
//! The agent rather than systemd restarts exited units (`Restart=no`), so that it can count failures and apply its backoff. Singletons, job
//! attempts, and packages with local volumes run under a supervisor instead.

mod drop_in;
mod machine;
mod manager;
mod state;
mod unit_files;

pub use machine::{Systemd, SystemdError, UnitReplica};
pub use manager::SystemctlError;
pub use state::UnitState;
