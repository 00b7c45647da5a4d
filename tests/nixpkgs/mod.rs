//! `./test nixpkgs`: all that Icefield ships or emits is evaluated to its derivation, with the real nixpkgs and without warnings.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_lab::require;
use icefield_spec::Base;
use serde_json::Value;

use crate::common::{Outcome, TestEnvironment, assert_has, example, output, shop_without_packages, text};

const NIX_CONFIG: &str =
    "build-users-group =\nsubstitute = false\nfsync-metadata = false\nexperimental-features = nix-command flakes";

struct Evaluator {
    environment: TestEnvironment,
    /// The flake reference of nixpkgs.
    nixpkgs: String,
}

fn repository() -> PathBuf {
    example("..").canonicalize().unwrap()
}

/// Returns a store that outlasts the test, since it gets a copy of nixpkgs.
fn store() -> String {
    format!("{}/nixpkgs-store", env!("CARGO_TARGET_TMPDIR"))
}

#[track_caller]
fn without_warnings(outcome: Outcome) -> String {
    // The Azure image of nixpkgs reads this obsolete option itself, also without Icefield.
    let stderr: String = outcome.stderr.lines().filter(|line| !line.contains("azureImage.diskSize")).collect();
    let has_warning =
        ["evaluation warning", "trace:", "warning: base", "warning: service", "warning: job", "warning: image"]
            .iter()
            .any(|start| stderr.contains(start));
    assert!(outcome.code == Some(0) && !has_warning, "{}", outcome.stderr);
    outcome.stdout
}

impl Evaluator {
    fn new() -> Self {
        require::programs(&["nix", "git"]);
        let checkout = std::env::var_os("ICEFIELD_NIXPKGS").expect("set ICEFIELD_NIXPKGS to a checkout of nixpkgs");
        let checkout = repository().join(checkout).canonicalize().unwrap().display().to_string();
        let mut environment = TestEnvironment::new();
        environment.set("ICEFIELD_NIXPKGS", &checkout);
        environment.set("ICEFIELD_NIX_STORE", store());
        environment.set("ICEFIELD_PROGRAM", "/bin/sh");
        environment.set("NIX_CONFIG", NIX_CONFIG);
        environment.copy_example("../tests/nixpkgs", "cases");
        let is_git = Path::new(&checkout).join(".git").exists();
        let nixpkgs = if is_git { format!("git+file://{checkout}?shallow=1") } else { format!("path:{checkout}") };
        Self { environment, nixpkgs }
    }

    #[track_caller]
    fn icefield(&self, arguments: &[&str]) -> String {
        without_warnings(self.environment.run(arguments))
    }

    /// Evaluates the services and bases of a file, and returns their derivations.
    fn derivations(&self, file: &str, more: &[&str]) -> Vec<String> {
        let report = self.icefield(&[&["build", "--dry-run", "--json", file], more].concat());
        let report: Value = serde_json::from_str(&report).unwrap();
        report["built"].as_array().unwrap().iter().map(|one| text(&one["path"]).to_owned()).collect()
    }

    #[track_caller]
    fn nix(&self, arguments: &[&str]) -> String {
        let mut nix = Command::new("nix");
        nix.env("NIX_CONFIG", NIX_CONFIG);
        nix.args(arguments).args(["--store", &store(), "--override-input", "nixpkgs", &self.nixpkgs]);
        without_warnings(nix.current_dir(self.environment.path("")).output().unwrap().into())
    }

    /// Makes a git repository of the flake in `directory`, locked to the checkout of nixpkgs.
    fn commit(&self, directory: &str) {
        self.nix(&["flake", "lock", &format!("./{directory}")]);
        let script = "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm x";
        output(Command::new("sh").args(["-ec", script]).current_dir(self.environment.path(directory)));
    }
}

/// Returns the options that make an example complete and small.
fn variables(example: &str) -> &'static [&'static str] {
    match example {
        "fleet" => &["-Dnodes=10", "-Dservices=1", "-Dreplicas=1"],
        "mixed" => &["-Dnixos=yes"],
        _ => &[],
    }
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn service_modules_evaluate_as_containers() {
    assert_eq!(Evaluator::new().derivations("cases/modules.star", &[]).len(), 26);
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn images_and_guests_have_what_they_need_to_boot() {
    let evaluator = Evaluator::new();
    assert_eq!(evaluator.derivations("cases/machines.star", &[]).len(), 4);
    for format in Base::IMAGE_FORMATS {
        evaluator.icefield(&[
            "machine",
            "image",
            "build",
            "web",
            "cases/machines.star",
            "--dry-run",
            &format!("-Dformat={format}"),
        ]);
    }
    evaluator.environment.copy_example("kubernetes", "kubernetes");
    evaluator.icefield(&["machine", "image", "build", "control", "kubernetes", "--dry-run"]);
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn all_examples_evaluate() {
    let evaluator = Evaluator::new();
    for entry in fs::read_dir(example("")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        evaluator.environment.copy_example(&name, &name);
        if name == "flake" {
            let pushed = "cluster(\"c\")\nnode(\"n\", cpu = 2, memory = \"2GiB\")\n\
                          service(\"vm\", run = microvm(nixpkgs = \".#skytest1\"), memory = \"512MiB\")";
            evaluator.environment.write("flake/icefield.star", pushed);
            evaluator.commit("flake");
        }
        evaluator.derivations(&name, variables(&name));
    }
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn compiled_nodes_evaluate() {
    let evaluator = Evaluator::new();
    let hardware = evaluator.environment.path("cases/hardware.nix");
    let derivation = format!(
        "node: (node.extendModules {{ modules = [ {} ]; }}).config.system.build.toplevel.drvPath",
        hardware.display()
    );
    let shop = shop_without_packages(&evaluator.environment);
    for name in ["fleet", "jobs", "nixos", "press", "shop", "time"] {
        let source = if name == "shop" { shop.clone() } else { example(name) }.display().to_string();
        evaluator.environment.ok([&["compile", &source, "--target=nix", "--out", name], variables(name)].concat());
        let nodes = fs::read_dir(evaluator.environment.path(name).join("nodes")).unwrap();
        let mut nodes: Vec<_> = nodes.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect();
        // Among similar nodes, it is enough to check the one with the most replicas.
        nodes.sort_by_key(|node| std::cmp::Reverse(node.metadata().unwrap().len()));
        nodes.truncate(if name == "fleet" { 1 } else { usize::MAX });
        for node in nodes {
            let node = format!("./{name}#nixosConfigurations.{}", node.file_stem().unwrap().display());
            evaluator.nix(&["eval", "--impure", &node, "--apply", &derivation]);
        }
    }
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn the_flake_and_its_template_evaluate() {
    let evaluator = Evaluator::new();
    let flake = repository().display().to_string();
    for outputs in ["packages", "devShells", "checks"] {
        let derivations = "with builtins; mapAttrs (_: mapAttrs (_: one: one.drvPath))";
        evaluator.nix(&["eval", "--json", &format!("{flake}#{outputs}"), "--apply", derivations]);
    }
    evaluator.environment.copy_example("../nix/template", "template");
    evaluator.commit("template");
    assert_eq!(evaluator.derivations("template", &[]).len(), 2);
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn the_module_gives_commands_that_the_program_accepts() {
    let evaluator = Evaluator::new();
    let test = format!("{}#checks.x86_64-linux.cluster", repository().display());
    let scripts = r#"test: let
        node = (test.extendNixOS { module.services.icefield.git.enable = true; }).nodes.n2;
      in map (role: node.systemd.services."icefield-${role}".script) [ "agent" "git" "server" ]"#;
    let scripts: [String; 3] =
        serde_json::from_str(&evaluator.nix(&["eval", "--json", &test, "--apply", scripts])).unwrap();
    for script in scripts {
        // Unknown options before --help are an error.
        let command = format!("\"$0\" {} --help", script.split_once("/bin/icefield ").unwrap().1.trim());
        output(Command::new("sh").args(["-c", &command, env!("CARGO_BIN_EXE_icefield")]));
    }
}

#[test]
#[ignore = "needs ICEFIELD_NIXPKGS"]
fn imported_hosts_differ_only_by_the_module() {
    let evaluator = Evaluator::new();
    let environment = &evaluator.environment;
    environment.write("infra/flake.nix", include_str!("adopted.nix"));
    environment.write("infra/hardware.nix", include_str!("hardware.nix"));
    evaluator.commit("infra");
    // Its nixpkgs is a directory outside of the flake.
    assert_has(&environment.run(["import", "infra"]).stderr, &["forbidden", "--impure"]);
    evaluator.icefield(&["import", "infra", "--impure", "--out", "infra/icefield.star"]);
    let file = fs::read_to_string(environment.path("infra/icefield.star")).unwrap();
    assert_has(&file, &["10.0.0.5", "10.0.0.6", "#colmena.web", "edge"]);

    let with_module = format!(
        r#"host: (host.extendModules {{ modules = [ (import {}/nix/base.nix {{
            program = {{ path = builtins.path {{ path = {}; name = "icefield"; recursive = false; }}; system = null; }};
            format = null; isImported = true; fixedPorts = [ ];
        }}) ]; }}).config.system.build.toplevel.drvPath"#,
        repository().display(),
        fs::canonicalize("/bin/sh").unwrap().display(),
    );
    let expected =
        evaluator.nix(&["eval", "--raw", "--impure", "./infra#nixosConfigurations.db", "--apply", &with_module]);
    let derivations = evaluator.derivations("infra", &[]);
    assert_eq!((derivations.len(), &derivations[0]), (2, &expected));
}
