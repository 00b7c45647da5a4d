//! Tests with the real Nix.

mod nix_evaluates;
mod nix_values;
