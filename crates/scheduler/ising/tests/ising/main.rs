//! Tests of the public interface: models and samplers against brute force, and solvers against the independent checker.

mod contract;
mod models;
#[path = "../../../optimizer/src/sample.rs"]
mod sample;
mod solvers;

// The generator of problems is the search's own, and imports these names from the root of its crate.
use icefield_optimizer::{
    Balance, BitSet, Even, Gain, Kind, Label, Limit, Link, MinDomains, Moves, NO_DOMAIN, Node, Problem, Replica,
    Resource, Service, Skew, Traffic,
};
