//! NixOS containers and systems, built by the real Nix from a stand-in for nixpkgs. [`crate::nixpkgs`] evaluates the real one.

mod containers;
mod sources;
mod systems;
