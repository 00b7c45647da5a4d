//! Turns the files of other tools into declarations, with a note on everything that is changed or left out.
//!
//! The Kubernetes add-on builds its importer on [`yaml`] and [`starlark`].

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

pub mod compose;
pub mod starlark;
pub mod yaml;
