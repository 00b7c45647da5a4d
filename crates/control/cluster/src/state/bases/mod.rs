//! Bases, and the rollouts of their systems.

pub(super) mod history;
pub(super) mod record;
pub(super) mod step;
