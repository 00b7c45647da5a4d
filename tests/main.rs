//! End-to-end tests: the binary as a user runs it, with real processes that are killed and networks that are cut.
//!
//! They are one program, because each program takes long to link. So tests of different files run side by side. A test
//! that takes all processors, or measures times that others would spoil, begins with `icefield_lab::sharing::alone()`.

#![allow(clippy::print_stderr, reason = "a failed test tells what it saw, a skipped one that it was")]

mod common;
#[path = "../crates/agent/tests/agent/control_group.rs"]
mod control_group;
#[path = "../crates/agent/tests/agent/systemd.rs"]
mod systemd;

mod addons;
mod applying;
mod autoscaling;
mod bad_input;
mod bases;
mod builders;
mod cache;
mod clouds;
mod commands;
mod compose;
mod containers;
mod daily;
mod data_formats;
mod declarations;
mod dev;
mod discovery;
mod drains;
mod drivers;
mod elsewhere;
mod faults;
mod gateway;
mod heartbeats;
mod images;
mod insiders;
mod jobs;
mod log_sinks;
mod logs;
mod machine;
mod mesh;
mod namespaces;
mod nix;
mod nix_strangers;
mod observe;
mod packages;
mod peers;
mod placing;
mod pools;
mod push;
mod quantum;
mod reach;
mod replacing;
mod rollouts;
mod secrets;
mod secure;
mod silence;
mod sizes;
mod strangers;
mod time;
mod trouble;
mod trust;
mod units;
mod users;
mod volume_moves;
mod volumes;

use std::fs;
use std::path::Path;

/// The agent's tests, which share two of their files with these, call their function for skipped tests by this path.
mod runner {
    pub(crate) use crate::common::skip;
}

/// Nobody would notice a file that is not a module: its tests would just never run.
#[test]
fn every_file_is_a_module() {
    fn check(folder: &Path, parent: &str) {
        let text = fs::read_to_string(folder.join(parent)).unwrap();
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_source = path.is_dir() || path.extension().is_some_and(|ending| ending == "rs");
            if is_source && !path.ends_with(parent) {
                assert!(
                    text.contains(&format!("mod {name};")),
                    "{} has no `mod {name};`",
                    folder.join(parent).display()
                );
            }
            // The folder `compose` has projects to import, and no Rust.
            if path.is_dir() && name != "compose" {
                check(&path, "mod.rs");
            }
        }
    }
    check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests"), "main.rs");
}
