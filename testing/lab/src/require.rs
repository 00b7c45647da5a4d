//! Prerequisites of tests. A test that lacks one fails and says what to install; it never passes by skipping.

use std::env;
use std::path::PathBuf;

/// The table from which `./test` installs programs.
const PREREQUISITES: &str = include_str!("../../prerequisites.txt");

/// Requires that the test runs as root.
///
/// # Panics
/// It runs as another user.
#[track_caller]
pub fn root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
}

/// Requires a program, and returns its path. `name` is looked up in `PATH`, unless it is an absolute path.
///
/// # Panics
/// The program is not installed; the message names its package. Or `testing/prerequisites.txt` does not list it, so that
/// the test would fail on a new machine.
#[track_caller]
pub fn program(name: &str) -> PathBuf {
    let Some(hint) = install_hint(name) else { panic!("add {name} to testing/prerequisites.txt") };
    let search_path = env::var_os("PATH").unwrap_or_default();
    match env::split_paths(&search_path).map(|directory| directory.join(name)).find(|path| path.is_file()) {
        Some(path) => path,
        None => panic!("{name} not found: {hint}"),
    }
}

/// Requires several programs.
///
/// # Panics
/// See [`program`].
#[track_caller]
pub fn programs(names: &[&str]) {
    for name in names {
        program(name);
    }
}

fn install_hint(name: &str) -> Option<String> {
    for row in PREREQUISITES.lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = row.split_whitespace().collect();
        if let [tier, source, package, programs @ ..] = columns.as_slice()
            && programs.contains(&name)
        {
            let installer = source.split(':').next()?;
            let hint = format!("install the {installer} package {package}");
            return Some(if *tier == "default" { hint } else { format!("{hint}, or run `./test {tier}`") });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_the_package() {
        assert_eq!(install_hint("ss").unwrap(), "install the apt package iproute2, or run `./test system`");
        assert_eq!(install_hint("pwsh").unwrap(), "install the conda package powershell, or run `./test platforms`");
    }

    #[test]
    #[should_panic(expected = "add sh to testing/prerequisites.txt")]
    fn an_unlisted_program_fails_even_where_it_is_installed() {
        program("sh");
    }
}
