//! Runs replicas as units of the machine's systemd. The agent links these units in, with drop-ins for what depends on the node.
//!
//! A replica is one target, which wants the units that make up the replica. Nothing is built or evaluated for it: the units come
//! from its closure. `tree` and `drop_in` determine the contents of the manager's folder without touching any files. `order` writes
//! and removes these files. `run` starts, watches and ends the replica.
//!
//! ```text
//! icefield-<node>-web-0-<revision>.target             the replica
//! icefield-<node>-web-<revision>@0.service            for `nix(…)`: a link to the unit in the closure
//! icefield-<node>-db-0-<revision>-postgres.service    for `nixos(…)`: a link, or a copy that refers to units by these names
//! icefield-….service.d/50-icefield.conf               ports, environment, limits, log
//! icefield-<node>-db-0-<revision>.slice               for `nixos(…)`: the limits of all its units together
//! ```
//!
//! The agent restarts units that have ended, and systemd does not (`Restart=no`). So the agent can count the failures,
//! and the pauses between restarts grow. Singletons, attempts of jobs, and packages with volumes on the node run under
//! a supervisor instead.

mod drift;
mod drop_in;
mod machine;
mod manager;
mod manifest;
mod names;
mod order;
mod run;
mod state;
mod tree;
mod unit_user;

pub(crate) use drift::Drift;
pub(crate) use machine::{Systemd, SystemdError, UnitReplica};
pub use manager::{SystemdConfig, SystemdManager};
pub(crate) use names::service_group;
pub(crate) use order::UnitOrder;
pub(crate) use run::{UnitWatch, adopt, await_end, await_start, launch};
