//! The pure reconciliation logic: decides what to do from the node config and the state of the replicas. It does no I/O, and callers pass
//! the time in.

mod backoff;
mod crash_loop;
mod decide;
mod health_state;
mod input;
mod node_state;
mod replica;
#[cfg(test)]
mod tests;

pub use backoff::Timings;
pub(crate) use decide::{Action, NodeTarget, decide, has_lost_endpoint};
pub(crate) use health_state::{CheckKind, CheckResult};
pub(crate) use input::{Event, InitialState};
pub(crate) use node_state::NodeState;
pub(crate) use replica::drain;
