//! Activates the NixOS system in the node config, and rolls back if the new system is unhealthy.
//!
//! `attempt` is a pure state machine. Each step is idempotent and persisted before it is executed, so a restarted agent resumes where the
//! last one was killed. `host` is the real machine: its store, its profile, and the commands that change them. `controller` connects the
//! two.
//!
//! ```text
//! fetch ─▶ verify ─▶ (await drain) ─▶ set profile ─▶ switch ─▶ (reboot) ─▶ confirm ─▶ active
//!    │        │                            │            │          │          │
//!    └────────┴──▶ failed                  └────────────┴──────────┴──────────┴──▶ restore profile ─▶ switch back
//!                                                               ─▶ (await contact) ─▶ (reboot back) ─▶ rolled back
//! ```

mod attempt;
mod clock;
mod closure;
mod controller;
mod failed_units;
mod host;
mod orphans;
mod rollback_timer;
mod step;
#[cfg(test)]
mod tests;

pub(crate) use closure::closure;
pub use controller::{Activation, ActivationInput};
pub use host::SystemConfig;
