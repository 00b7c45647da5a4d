//! Tests of the emitted files.

mod common;
mod nix_files;
mod errors;
mod stability;
mod system;
mod systemd_files;
