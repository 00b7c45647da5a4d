//! Local search that improves the assignment of replicas to nodes within a time budget.
//!
//! The crate knows only numbers: no names, no clock, no I/O. A [`Problem`] says what to place, on which nodes, and
//! under which rules and costs. A [`State`] is a layout with its counts and costs. [`improve`] searches for a better
//! layout until its [`Effort`] is spent. [`Solver`] is the interface that it shares with other methods.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod annealer;
mod bit_set;
mod check;
mod cost;
mod effort;
mod evaluate;
mod improve;
mod invalid_problem;
mod model;
mod problem;
mod random;
#[cfg(test)]
mod sample;
mod shared_best;
mod solver;
mod state;
mod violation;

pub use bit_set::BitSet;
pub use cost::Cost;
pub use effort::{Effort, Progress};
pub use evaluate::evaluate;
pub use improve::{Improved, improve};
pub use invalid_problem::InvalidProblem;
pub use problem::{
    Balance, Even, Gain, Kind, Label, Limit, Link, MinDomains, Moves, NO_DOMAIN, Node, Problem, Replica, Resource,
    Service, Skew, Traffic,
};
pub use random::Random;
pub use solver::{Annealing, Solver};
pub use state::{Quality, State};
pub use violation::{Rule, Violation};
