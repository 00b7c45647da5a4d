//! The decisions that the cluster makes by measurements: the number of replicas, their [`size`], the moves against [`overload`], and
//! the [`Risks`] of nodes. This crate is pure: times are arguments, in seconds since 1970.
//!
//! The number of replicas is found like this:
//!
//! ```text
//!  Reading ──Meter──▶ need ──Scaler──▶ number of replicas
//!                      │        ▲
//!                      ▼        │
//!                    Trace ──▶ Lessons: the rule that did best in a `replay`, and the `Profile` of a day
//! ```
//!
//! All load is counted as *need*: the number of replicas with which each would be exactly at its target. So the rules know nothing of
//! CPUs or requests.
//!
//! Nothing that is learned can break the guard rails of [`Scaler`]: its bounds, the limit for its growth, and that a forecast only adds.
//!
//! # Words
//!
//! - **need**: the load of a service, as the number of replicas with which each would be at its target.
//! - **size**: the CPU and memory of a replica. With `auto()`, a service *wants* one, and each replica is *granted* it when there is
//!   room.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod learned_policy;
mod meter;
pub mod overload;
mod profile;
mod replay;
mod risk;
mod scaler;
pub mod size;
mod trace;
mod forecast_accuracy;
mod vertical;

pub use learned_policy::LearnedPolicy;
pub use meter::{Meter, Need, Reading, Signal};
pub use profile::Profile;
pub use replay::{Replayer, propose};
pub use risk::{Member, Risks};
pub use scaler::{Cause, Observation, Scaler};
pub use trace::Trace;
pub use forecast_accuracy::ForecastAccuracy;
pub use vertical::vertical_proposal;

use icefield_spec::Millis;

/// Returns a duration in whole seconds, at least one.
pub fn seconds(time: Millis) -> u32 {
    u32::try_from(time.get() / 1_000).unwrap_or(u32::MAX).max(1)
}
