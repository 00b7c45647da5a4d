//! Machines of every kind, with the real programs. `./test` installs OpenTofu, and `./test platforms` the others.

mod kubernetes;
mod providers;
mod terraform;
mod without_agent;

use std::path::PathBuf;
use std::process::Command;

use crate::common::skip;

/// Finds a program. Without it, reports that the running test is skipped.
fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join(name)).find(|path| path.is_file());
    if found.is_none() {
        skip(&format!("{}: {name} is missing", std::thread::current().name().unwrap_or_default()));
    }
    found
}

/// Runs a command, expects success, and returns its output.
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{command:?}: {out}{errors}");
    out
}
