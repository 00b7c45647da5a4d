//! Enables the features of the core's dependencies that only tests and add-ons ask for.
//!
//! Cargo picks features by the packages and targets that one command builds. Without this crate, `cargo build`, `./test` and
//! `./test system` would each compile Tokio, and so nearly everything, again. `tests/system/build.rs` names missing features.
//!
//! It is a default member of the workspace, and nothing depends on it. So `cargo install` and packages do not get these features.
