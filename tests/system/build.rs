//! The test tiers reuse the first build.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::common::output;

/// Returns a line for each crate that a build compiles, with its version and features.
fn crates(arguments: &[&str]) -> BTreeSet<String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--frozen", "--color=never", "--prefix=none", "--format={p} [{f}]"]).args(arguments);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.."));
    output(&mut command).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_and_add_ons_change_no_feature_of_the_first_build() {
    let everything = crates(&["--workspace"]);
    for part in [crates(&["--edges=no-dev"]), crates(&[])] {
        assert!(part.len() > 100, "{part:#?}");
        if let Some(changed) = part.difference(&everything).next() {
            let (package, _) = changed.split_once('[').unwrap();
            let wanted: Vec<&String> = everything.iter().filter(|line| line.starts_with(package)).collect();
            panic!("{changed} is compiled again as {wanted:?}: add the features to testing/workspace-hack");
        }
    }
}
