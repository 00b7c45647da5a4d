//! Builds the parts of a spec that need Nix, once each, and substitutes the results.
//!
//! All work is done by the real `nix`, which [`Nix`] represents. [`targets`] lists what has to be built for a spec: one [`Target`]
//! for each base and each revision of a service. [`Builder`] builds several targets at once. Targets that were already built from
//! the same input are not even evaluated again ([`BuildCache`]). The result for a service is a directory of the store that is the same on
//! every node: it has no ports, addresses or names of nodes.
//!
//! An agent only uses [`Nix::realise`], which neither evaluates nor builds.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod boot;
mod build;
mod build_cache;
mod call;
mod closure;
mod configuration;
mod confinement;
mod error;
mod evaluation;
mod expression;
mod fetchers;
mod inputs;
#[cfg_attr(target_os = "linux", path = "kernel/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "kernel/other.rs")]
mod kernel;
mod lock_file;
mod nix;
mod reference;
mod scope;
mod settings;
mod source;
mod store;
mod target;
mod transfer;
mod version;
mod warnings;

pub use boot::boot_settings;
pub use build::{Build, Builder, Event};
pub use build_cache::{BuildCache, Built};
pub use closure::{Closure, ClosurePath};
pub use configuration::{Configuration, Deployment};
pub use error::NixError;
pub use lock_file::LockFile;
pub use nix::{Nix, NixConfig};
pub use scope::Scope;
pub use source::{Copies, referenced_files};
pub use store::Sources;
pub use target::{ImageRequest, Kind, Target, Targets, image_target, is_needed, substitute_outputs, targets};
