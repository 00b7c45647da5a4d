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
//! The agent restarts units that have ended, and systemd does not (`Restart=no`). So the agent can count the failures,
//! and the pauses between restarts grow. Singletons, attempts of jobs, and packages with volumes on the node run under
//! a supervisor instead.

mod drop_in;
mod machine;
mod manager;
mod state;
mod unit_files;

pub use machine::{Systemd, SystemdError, UnitReplica};
pub use manager::SystemctlError;
pub use state::UnitState;
