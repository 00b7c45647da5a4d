//! Jobs and their runs.

pub(super) mod record;
pub(super) mod step;
