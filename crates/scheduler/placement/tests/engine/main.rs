//! Tests of the engine's public interface: its properties over many small cases, checked by code that shares nothing with it, and its
//! handling of bad input.

mod bad_input;
mod bad_rules;
mod cases;
mod costs;
mod feeding;
mod gangs;
mod greedy;
mod priorities;
mod properties;
mod remedy;
mod solvers;
mod traffic;

use icefield_placement_checker::{self as checker, fleet};

use proptest::prelude::ProptestConfig;

/// Runs a thousand cases of each property, or as many as `PROPTEST_CASES` says.
fn config() -> ProptestConfig {
    match std::env::var_os("PROPTEST_CASES") {
        Some(_) => ProptestConfig::default(),
        None => ProptestConfig::with_cases(1000),
    }
}
