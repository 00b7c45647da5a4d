//! Tests with the real `nix`. Each test has its own store.
//!
//! `ICEFIELD_TEST_NIX` selects another `nix` than the one in `PATH`, to run the tests with several versions.

mod closures;
mod isolation;
mod nixos;
mod packages;
mod project;
