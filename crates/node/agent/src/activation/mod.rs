//! Brings a node to the NixOS system that its plan names, and back to the previous one if the new one does not work.
//!
//! `attempt` decides: a state machine that uses no files or processes. Each step is on disk before it is carried out, and can be
//! repeated, so the next agent continues if this one is killed. `host` is the real machine: its store, its profile, and the
//! commands that change them. `controller` connects the two.
//!
//! ```text
//! fetch ─▶ verify ─▶ (await drain) ─▶ set profile ─▶ switch ─▶ (reboot) ─▶ confirm ─▶ active
//!    │        │                            │            │          │          │
//!    └────────┴──▶ failed                  └────────────┴──────────┴──────────┴──▶ restore profile ─▶ switch back
//!                                                                                   ─▶ (reboot back) ─▶ rolled back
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
