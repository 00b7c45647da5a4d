//! Starts, watches and repairs the replicas that run as systemd units. [`icefield_runtime::systemd`] writes their unit files.

mod drift;
mod run;

pub(crate) use drift::Drift;
pub(crate) use run::{UnitWatch, adopt, await_start, launch, wait_for_exit};
