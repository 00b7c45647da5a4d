//! Measures the time that rollouts and rollbacks take beyond their configured waits.

mod agents;
mod rollback;
mod rolling_update;

use std::time::Duration;

use icefield_spec::Unit;

pub(crate) use rollback::measure as measure_rollback;
pub(crate) use rolling_update::measure as measure_rolling_update;

/// The time for which a simulated replica keeps running after it was removed from discovery. The configs leave it
/// at its default.
const DRAIN: Duration = Unit::default_drain().duration();
