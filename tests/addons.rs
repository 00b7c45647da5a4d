//! Dispatch to add-ons. Scripts stand in for them, so it does not matter whether the real ones are built.

use std::fs;
use std::process::Command;

use icefield_lab::write_script;
use tempfile::TempDir;

use crate::common::Outcome;

/// A directory with `bin/icefield` and no add-ons. Its subdirectory `path` is all of `PATH`.
struct Installation(TempDir);

impl Installation {
    fn new() -> Self {
        // A hard link must be on the file system of the binary. A symbolic link would lead back to the real add-ons.
        fs::create_dir_all(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        for directory in ["bin", "path"] {
            fs::create_dir(root.path().join(directory)).unwrap();
        }
        fs::hard_link(env!("CARGO_BIN_EXE_icefield"), root.path().join("bin/icefield")).unwrap();
        fs::write(root.path().join("pod.yaml"), "apiVersion: v1\nkind: Pod\n").unwrap();
        Self(root)
    }

    fn add(&self, path: &str, script: &str) {
        write_script(&self.0.path().join(path), &format!("#!/bin/sh\n{script}\n"));
    }

    fn run(&self, command_line: &str) -> Outcome {
        let root = self.0.path();
        let mut command = Command::new(root.join("bin/icefield"));
        command.args(command_line.split(' ')).current_dir(root).env_clear().env("PATH", root.join("path"));
        command.output().unwrap().into()
    }
}

/// Commands that do not start with the name of an add-on, each with the add-on that handles it.
const FORWARDED: [(&str, &str); 13] = [
    ("plan --on nomad", "nomad"),
    ("apply --yes --on=kubernetes -Da=1", "kubernetes"),
    ("status web --on nomad", "nomad"),
    ("rollout status --on kubernetes", "kubernetes"),
    ("rollout undo web --on nomad", "nomad"),
    ("explain web --on kubernetes", "kubernetes"),
    ("cluster rebalance --on kubernetes", "kubernetes"),
    ("compile --target nomad --out out", "nomad"),
    ("compile --target kubernetes --out out", "kubernetes"),
    ("import pod.yaml", "kubernetes"),
    ("import -", "kubernetes"),
    ("import --on kubernetes --namespace shop", "kubernetes"),
    ("kubernetes scheduler --context a install --print", "kubernetes"),
];

#[test]
fn a_missing_addon_is_listed_and_names_the_command_that_installs_it() {
    let installation = Installation::new();
    let help = installation.run("--help").stdout;
    for (command, addon) in FORWARDED.into_iter().chain([("quantum run a.qasm", "quantum"), ("help nomad", "nomad")]) {
        assert!(help.lines().any(|line| line.starts_with("Add-ons:") && line.contains(addon)), "{help}");
        let Outcome { code, stderr, .. } = installation.run(command);
        assert_eq!(code, Some(1), "{command}");
        assert!(stderr.contains(&format!("cargo install --locked --path addons/{addon}\n")), "{command}: {stderr}");
    }
}

#[test]
fn commands_for_other_platforms_are_forwarded_unchanged() {
    let installation = Installation::new();
    for addon in ["kubernetes", "nomad"] {
        installation.add(&format!("bin/icefield-{addon}"), &format!("echo {addon} \"$@\"; exit 2"));
    }
    for (command, addon) in FORWARDED {
        let outcome = installation.run(command);
        let arguments = command.strip_prefix("kubernetes ").unwrap_or(command);
        assert_eq!(outcome.stdout, format!("{addon} {arguments}\n"), "{}", outcome.stderr);
        assert_eq!(outcome.code, Some(2), "{command}");
    }
}

#[test]
fn an_executable_beside_the_binary_comes_before_one_in_path() {
    let installation = Installation::new();
    installation.add("path/icefield-hello", "echo path");
    let not_executable = installation.0.path().join("bin/icefield-hello");
    fs::write(&not_executable, "").unwrap();
    assert_eq!(installation.run("hello").stdout, "path\n");
    fs::remove_file(not_executable).unwrap();
    installation.add("bin/icefield-hello", "echo beside");
    assert_eq!(installation.run("hello").stdout, "beside\n");
}

#[test]
fn an_addon_gets_its_arguments_the_servers_and_the_binary() {
    let installation = Installation::new();
    installation.add("path/icefield-hello", r#"echo "$ICEFIELD_SERVER|$*""#);
    assert_eq!(installation.run("--server a --server=b hello -x --server c -- y").stdout, "a,b|-x --server c -- y\n");
    assert_eq!(installation.run("hello --help").stdout, "|--help\n");
    assert_eq!(installation.run("help hello world").stdout, "|world --help\n");
    installation.add("path/icefield-callback", r#""$ICEFIELD" --version"#);
    let (version, supported) = (env!("CARGO_PKG_VERSION"), icefield_api::ClusterVersion::SUPPORTED);
    assert_eq!(installation.run("callback").stdout, format!("icefield {version} (cluster version {supported})\n"));
}

#[test]
fn an_addon_replaces_the_process() {
    let installation = Installation::new();
    installation.add("path/icefield-hello", "echo $PPID; exit 42");
    let outcome = installation.run("hello");
    assert_eq!(outcome.stdout, format!("{}\n", std::process::id()));
    assert_eq!(outcome.code, Some(42));
}

#[test]
fn built_in_commands_cannot_be_shadowed_and_typos_get_suggestions() {
    let installation = Installation::new();
    installation.add("bin/icefield-docs", "exit 42");
    for command in ["docs", "help docs", "help"] {
        assert_eq!(installation.run(command).code, Some(0), "{command}");
    }
    for (typo, suggestion) in [("statsu", "'status'"), ("kubernets", "'kubernetes'")] {
        let outcome = installation.run(typo);
        assert_eq!(outcome.code, Some(1));
        assert!(outcome.stderr.contains(suggestion), "{}", outcome.stderr);
    }
}
