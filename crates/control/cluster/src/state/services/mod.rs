//! Services: their rollouts, restarts, replica counts and sizes.

pub(super) mod autoscale;
pub(super) mod record;
pub(super) mod restart;
pub(super) mod rollout;
pub(super) mod rollout_actions;
pub(super) mod rollout_record;
pub(super) mod scale;
pub(super) mod sizes;
