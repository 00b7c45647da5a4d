//! Tests of the emitted files.

mod common;
mod nix_files;
mod refusals;
mod stability;
mod system;
mod systemd_files;
