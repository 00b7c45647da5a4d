//! The section `[Container]` of a quadlet, from which Podman's generator makes the command of a unit.
//!
//! It has only keys that Podman 4.4 knows. The generator leaves `%` and `$` as they are, and systemd expands them afterwards.

use std::fmt::Write;

use super::command::PodmanRun;
use super::word;

pub(super) fn section(out: &mut String, run: &PodmanRun) {
    let _ = write!(out, "\n[Container]\nContainerName={}\nImage={}\n", run.name, run.image);
    let mut line = |key: &str, words: &[String]| {
        let _ = write!(out, "{key}=");
        word::arguments(out, words);
    };
    if !run.command.is_empty() {
        line("Exec", &run.command);
    }
    for option in &run.options {
        line("PodmanArgs", std::slice::from_ref(option));
    }
}
