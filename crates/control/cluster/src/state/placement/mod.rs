//! The assignment of replicas to nodes, and the recorded inputs of the scheduler.

pub(super) mod holders;
pub(super) mod interner;
mod journal;
pub(super) mod place;
pub(super) mod placed;
pub(super) mod rebalance;
pub(crate) mod reservations;
pub(super) mod traffic;
