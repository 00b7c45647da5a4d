//! The decisions of an agent: which replicas to start, check and stop, given the node config and what has happened to them.
//!
//! [`decide`](decide()) returns [`Action`]s, and the caller reports their results to [`NodeState`] as [`Event`]s. The agent executes them on
//! real processes, and the simulator on modelled ones.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod backoff;
mod crash_loop;
mod decide;
mod health_state;
mod input;
mod node_state;
mod replica;
#[cfg(test)]
mod tests;
mod time;

pub use backoff::Timings;
pub use decide::{Action, NodeTarget, decide, has_lost_endpoint};
pub use health_state::{CheckKind, CheckResult};
pub use input::{Event, InitialState};
pub use node_state::NodeState;
pub use replica::drain;
pub use time::{Moment, align_down};
