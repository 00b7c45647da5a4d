//! The number of replicas that a service's load needs, now and soon. This crate is pure: times are arguments, in seconds since 1970.
//!
//! ```text
//!  Reading ──Meter──▶ need ──Scaler──▶ number of replicas
//!                      │        ▲
//!                      ▼        │
//!                    Trace ──▶ Lessons: the rule that did best in a `replay`, and the `Profile` of a day
//! ```
//!
//! All load is counted as *need*: the number of replicas with which each would be exactly at its target. So the rules know nothing of
//! processors or requests.
//!
//! Nothing that is learned can break the guard rails of [`Scaler`]: its bounds, the limit for its growth, and that a forecast only adds.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod lessons;
mod meter;
mod profile;
mod replay;
mod scaler;
mod trace;
mod trust;
mod vertical;

pub use lessons::Lessons;
pub use meter::{Meter, Need, Reading, Signal};
pub use profile::Profile;
pub use replay::{Replayer, propose};
pub use scaler::{Cause, Observation, Scaler};
pub use trace::Trace;
pub use trust::Trust;

use icefield_spec::Millis;

/// Returns a duration in whole seconds, at least one.
pub fn seconds(time: Millis) -> u32 {
    u32::try_from(time.get() / 1_000).unwrap_or(u32::MAX).max(1)
}
