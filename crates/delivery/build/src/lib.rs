//! The build pipeline: turns what a spec refers to into content-addressed artifacts that nodes can fetch.
//!
//! [`BuildOptions::build`] packs directories and downloads ([`packages`]), pulls or builds container images, runs Nix, and writes
//! the resulting paths into the spec. `apply`, `icefield dev` and the sandbox of a `git push` all run it.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod apply;
mod images;
pub mod packages;
mod pipeline;
pub mod symlinks;

pub use images::{BuildSecrets, ImagePins, mounted_secrets, pin_archives, redact, remove_image_settings};
pub use pipeline::{
    BuildFailure, BuildListener, BuildOptions, BuildOutput, Scope, hint_for, nix_arguments, reported_systems,
};
