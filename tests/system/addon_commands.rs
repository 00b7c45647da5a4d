//! The real add-ons without a cluster.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use crate::common::{TestEnvironment, assert_has, example, output};

#[test]
fn manifests_are_imported_from_a_directory_and_from_standard_input() {
    let environment = TestEnvironment::new();
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{image: nginx}]}\n";
    let pod = environment.write("shop/pod.yaml", pod);
    environment.ok(["import", "shop", "--out", "icefield.star"]);
    environment.ok(["check"]);
    let piped = environment.command().args(["import", "-"]).stdin(File::open(pod).unwrap()).output().unwrap();
    assert_has(&String::from_utf8_lossy(&piped.stdout), &["nginx"]);
}

#[test]
fn an_addon_that_is_run_directly_finds_icefield_to_evaluate_a_file() {
    let environment = TestEnvironment::new();
    let mut nomad = Command::new(Path::new(env!("CARGO_BIN_EXE_icefield")).with_file_name("icefield-nomad"));
    nomad.env_clear().env("ICEFIELD_HOME", environment.path("home"));
    nomad.args(["compile", "--target", "nomad", "--out"]).arg(environment.path("out")).arg(example("shop"));
    assert_has(&output(&mut nomad), &["wrote"]);
}

#[test]
fn an_addon_refuses_commands_that_are_not_for_its_platform() {
    let environment = TestEnvironment::new();
    for (command, message) in [
        ("nomad apply", "icefield apply --on nomad"),
        ("kubernetes status --on nomad", "not a command of icefield-kubernetes"),
        ("explain web --on nomad", "is not supported with --on nomad"),
        ("compile --target kubernetes --out out --kubernetes-version 1.2", "invalid Kubernetes version"),
    ] {
        let outcome = environment.run(command.split(' '));
        assert_eq!(outcome.code, Some(1), "{command}");
        assert_has(&outcome.stderr, &[message]);
    }
}

#[test]
fn output_is_deterministic_and_host_executables_are_rejected() {
    let environment = TestEnvironment::new();
    let shop = example("shop");
    for target in ["kubernetes", "nomad"] {
        for out in ["first", "second"] {
            environment.ok(["compile", shop.to_str().unwrap(), "--target", target, "--out", out]);
        }
        output(Command::new("diff").args(["-r", "first", "second"]).current_dir(environment.path("")));
    }
    let refused =
        environment.run(["compile", example("jobs").to_str().unwrap(), "--target", "kubernetes", "--out", "third"]);
    assert_has(&refused.stderr, &["exec() of db, migrate", "package = directory"]);
    assert!(!environment.path("third").exists());
}
