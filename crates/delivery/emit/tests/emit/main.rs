//! Tests of the emitted files.

mod common;
mod errors;
mod network;
mod nix_files;
mod stability;
mod system;
mod systemd_files;
