//! End-to-end tests: the binary as a user runs it, with real process kills and network partitions.
//!
//! They form one test binary, because linking is slow. The modules of this directory are the main paths, which `./test` runs; [`system`]
//! and [`platforms`] are the other tiers.

#![allow(clippy::print_stderr, reason = "a failed test tells what it saw")]

mod common;

mod addons;
mod bad_input;
mod commands;
mod compatibility;
mod contexts;
mod data_formats;
mod dev;
mod discovery;
mod drains;
mod exec;
mod jobs;
mod logs;
mod namespaces;
mod nixpkgs;
mod operations;
mod packages;
mod placement;
mod platforms;
mod reapply;
mod secrets;
mod secure;
mod stacks;
mod system;
mod volumes;

use std::fs;
use std::path::Path;

/// Nobody would notice a file that is not a module: its tests would just never run.
#[test]
fn every_file_is_a_module() {
    fn check(directory: &Path, parent: &str) {
        let text = fs::read_to_string(directory.join(parent)).unwrap();
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_source = path.is_dir() || path.extension().is_some_and(|ending| ending == "rs");
            if is_source && !path.ends_with(parent) {
                assert!(
                    text.contains(&format!("mod {name};")),
                    "{} has no `mod {name};`",
                    directory.join(parent).display()
                );
            }
            // The directory `compose` has projects to import, and no Rust.
            if path.is_dir() && name != "compose" {
                check(&path, "mod.rs");
            }
        }
    }
    check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests"), "main.rs");
}
