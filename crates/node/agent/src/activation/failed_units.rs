//! `switch-to-configuration` fails if any unit has failed, even one unrelated to the new system.

use std::fs;
use std::path::Path;

/// The exit code for a switch that is complete, but has left failed units.
pub(super) const EXIT_CODE: i32 = 4;

/// Returns the failed system units in the output of a switch.
pub(super) fn parse(output: &str) -> Vec<String> {
    let mut units = Vec::new();
    for line in output.lines() {
        if let Some(list) = line.strip_prefix("warning: the following units failed: ") {
            units.extend(list.split(", ").map(str::to_owned));
        } else if let ["Failed", "to", "start" | "restart" | "reload", unit, ..] =
            line.split(' ').collect::<Vec<_>>()[..]
            && unit.contains('.')
        {
            units.push(unit.trim_end_matches(':').to_owned());
        }
    }
    units.sort();
    units.dedup();
    units
}

/// True if two systems define `unit` differently. NixOS links each unit and its overrides to a store path of their own.
pub(super) fn unit_definition_differs(unit: &str, old: &Path, new: &Path) -> bool {
    let template =
        unit.split_once('@').zip(unit.rsplit_once('.')).map(|((name, _), (_, kind))| format!("{name}@.{kind}"));
    let names = template.into_iter().chain([unit.to_owned()]);
    let mut files = names.flat_map(|name| [format!("{name}.d/overrides.conf"), name]);
    let target = |system: &Path, file: &str| fs::canonicalize(system.join("etc/systemd/system").join(file)).ok();
    files.any(|file| target(old, &file) != target(new, &file))
}
