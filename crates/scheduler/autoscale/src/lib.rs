//! Metric-driven decisions: replica counts, replica [`size`]s, rebalancing against [`overload`], and node failure [`Risks`]. This crate is
//! pure: times are passed in as Unix seconds.
//!
//! Horizontal autoscaling works like this:
//!
//! ```text
//!  Reading ──Meter──▶ need ──Scaler──▶ number of replicas
//!                      │        ▲
//!                      ▼        │
//!                    Trace ──▶ LearnedPolicy: the rule that did best in a `replay`, the `Profile` of a day, and a `HeadroomPolicy`
//! ```
//!
//! All load is counted as *need*: the number of replicas with which each would be exactly at its target. So the rules know nothing of
//! CPUs or requests.
//!
//! No learned policy can override the guardrails of [`Scaler`]: the min and max bounds, the scale-up rate limit, and that forecasts and
//! headroom only ever add replicas.
//!
//! # Terminology
//!
//! - **need**: the load of a service, expressed as the replica count at which each replica would be at its target.
//! - **size**: the CPU and memory of a replica. With `auto()`, a service has a desired size, which each replica is granted once capacity is
//!   available.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod calibration;
mod fleet_day;
mod forecast_accuracy;
mod headroom;
mod learned_policy;
mod meter;
pub mod overload;
mod profile;
mod replay;
mod risk;
mod scaler;
pub mod size;
mod trace;
mod vertical;

pub use calibration::Calibration;
pub use fleet_day::{CpuEstimate, FleetDay};
pub use forecast_accuracy::ForecastAccuracy;
pub use headroom::HeadroomPolicy;
pub use learned_policy::LearnedPolicy;
pub use meter::{Meter, Need, Reading, Signal};
pub use profile::Profile;
pub use replay::{Replayer, propose};
pub use risk::{Member, Risks};
pub use scaler::{Cause, Observation, Scaler};
pub use trace::Trace;
pub use vertical::vertical_proposal;

use icefield_spec::Millis;

/// Returns a duration in whole seconds, at least one.
pub fn seconds(time: Millis) -> u32 {
    u32::try_from(time.get() / 1_000).unwrap_or(u32::MAX).max(1)
}
