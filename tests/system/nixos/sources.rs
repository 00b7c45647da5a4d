//! The files and revisions that reach the store.

use std::fs;
use std::path::Path;
use std::process::Command;

use icefield_lab::require;
use serde_json::Value;

use crate::common::{TestEnvironment, assert_has, output, text};

const FILE: &str = "cluster(\"c\")\nnode(\"n\", base = \"b\", cpu = 1, memory = \"1GiB\")\n";

const COMMIT: &str = "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm x; git rev-parse HEAD";

/// Returns an environment with the git repository `nixpkgs`, and the directory `infra` with these files.
fn project(base: &str, files: &[(&str, &str)]) -> TestEnvironment {
    require::programs(&["nix", "git"]);
    let mut environment = TestEnvironment::new();
    environment.use_own_store();
    // Nix may not read this file, and must not trip over it.
    environment.write("user/.gitconfig", "");
    environment.set("HOME", environment.path("user").display().to_string());
    environment.write("nixpkgs/nixos.nix", icefield_lab::NIXOS);
    environment.write("nixpkgs/flake.nix", "{ outputs = _: { lib.nixosSystem = import ./nixos.nix; }; }");
    shell(&environment, "nixpkgs", COMMIT);
    environment.write("infra/icefield.star", &format!("{FILE}base(\"b\", {base})\n"));
    environment.write("infra/nixos.nix", icefield_lab::NIXOS);
    environment.write("infra/.gitignore", ".env\n");
    environment.write("infra/.env", "hunter2");
    for (name, text) in files {
        environment.write(&format!("infra/{name}"), text);
    }
    environment
}

fn shell(environment: &TestEnvironment, directory: &str, script: &str) -> String {
    output(Command::new("sh").args(["-ec", script]).current_dir(environment.path(directory))).trim().to_owned()
}

/// Builds the base, and returns its settings.
fn settings(environment: &TestEnvironment, options: &[&str]) -> Value {
    let report = environment.json([&["build", "infra", "--json"], options].concat());
    let system = Path::new(text(&report["built"][0]["path"]));
    serde_json::from_slice(&fs::read(system.join("settings.json")).unwrap()).unwrap()
}

#[test]
fn a_git_flake_has_its_revision_and_only_tracked_files() {
    let flake = r#"{ outputs = { self }: { nixosConfigurations.web = import ./nixos.nix {
        system = "x86_64-linux"; modules = [ ./web.nix ]; specialArgs = { inherit self; }; }; }; }"#;
    let module = r#"{ self, ... }: { revision = self.rev or "dirty"; parts.source = self; }"#;
    let environment = project("flake = \".#web\"", &[("flake.nix", flake), ("web.nix", module)]);
    let revision = shell(&environment, "infra", COMMIT);
    assert_eq!(settings(&environment, &[])["revision"], revision);
    environment.write("infra/.gitignore", ".env\nresult\n");
    assert_eq!(settings(&environment, &[])["revision"], "dirty");
    let revision = shell(&environment, "infra", COMMIT);
    assert_eq!(settings(&environment, &[])["revision"], revision);
    assert_eq!(shell(&environment, "store", "find . -name .env -o -name .git"), "");
}

#[test]
fn a_module_imports_its_neighbours_and_its_warnings_are_shown() {
    let module = r#"{ imports = [ ./hardware.nix ]; parts.all = ../.; old = builtins.warn "it was renamed" 1; }"#;
    let environment = project(
        r#"modules = [nix_file("hosts/web.nix")], nixpkgs = "./nixos.nix""#,
        &[("hosts/web.nix", module), ("hosts/hardware.nix", r#"{ disk = "sda"; }"#)],
    );
    shell(&environment, "infra", COMMIT);
    for _ in ["evaluated", "cached"] {
        assert_has(&environment.run(["build", "infra"]).stderr, &["warning: base b", "it was renamed"]);
    }
    environment.write("infra/hosts/hardware.nix", r#"{ disk = "sdb"; }"#);
    assert_eq!(settings(&environment, &[])["disk"], "sdb");
    assert_eq!(shell(&environment, "store", "find . -name .env -o -name .git"), "");
}

#[test]
fn only_an_update_moves_nixpkgs() {
    let environment = project("nixos = {\"x\": 1}", &[]);
    let nixpkgs = format!("--nixpkgs=git+file://{}", environment.path("nixpkgs").display());
    let options = [nixpkgs.as_str(), "--impure"];
    let lock = || fs::read_to_string(environment.path("infra/icefield.lock")).unwrap();
    settings(&environment, &options);
    let pinned = lock();

    environment.write("nixpkgs/nixos.nix", "throw \"the next release\"");
    let next = shell(&environment, "nixpkgs", COMMIT);
    shell(&environment, "infra", "sed -i 's/: 1/: 2/' icefield.star");
    environment.ok([&["lock", "infra"], &options[..]].concat());
    assert_eq!((&settings(&environment, &options)["x"], lock()), (&2.into(), pinned));

    environment.ok([&["lock", "infra", "--update"], &options[..]].concat());
    assert_has(&lock(), &[&next]);
    assert_has(&environment.run([&["build", "infra"], &options[..]].concat()).stderr, &["the next release"]);
}
