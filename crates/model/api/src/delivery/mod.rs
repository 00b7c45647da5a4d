//! GitOps, packages and Nix closures.

pub(crate) mod closure_manifest;
pub(crate) mod closure_peers;
pub(crate) mod gitops;
pub(crate) mod package;
pub(crate) mod repository;
