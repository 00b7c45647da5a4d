//! Converts other tools' files to Icefield configuration, with a note for everything that is changed or skipped.
//!
//! [`propose`] configures a repository by its Dockerfile, Procfile or the like. The Kubernetes add-on builds its importer on [`yaml`],
//! [`notes`] and [`starlark`].

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

pub mod compose;
pub mod dockerfile;
pub mod notes;
pub mod propose;
pub mod starlark;
pub mod yaml;
