//! Builds programs from files, expressions, flakes and nixpkgs.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use icefield_nix::{Builder, Scope, substitute_outputs, targets};
use icefield_spec::Run;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::project::{Project, derivation, nix, output_of, spec};

#[test]
fn packages_come_from_files_texts_flakes_and_nixpkgs() {
    let project = Project::new();
    project.write("web.nix", &format!("{{ system }}: {{ a.b = {}; }}", derivation("web", "file")));
    assert_eq!(output_of(&project.service(nix(json!({"file": "web.nix", "attribute": "a.b"}))).unwrap()), "file\n");
    let text = json!({"name": "web", "text": derivation("web", "text")});
    assert_eq!(output_of(&project.service(nix(text)).unwrap()), "text\n");
    let set = format!("{{ \"a.b\" = {}; }}", derivation("web", "quoted"));
    let text = json!({"name": "web", "text": set, "attribute": "\"a.b\""});
    assert_eq!(output_of(&project.service(nix(text)).unwrap()), "quoted\n");
    let flake =
        |system: &str| format!("{{ outputs = _: {{ packages.{system} = {{ default = web; web = web; }}; }}; }}",);
    let system = format!("{}-linux", std::env::consts::ARCH);
    let web = derivation("web", "flake").replace("builtins.currentSystem", &format!("{system:?}"));
    project.write("flake/flake.nix", &flake(&system).replace("= web;", &format!("= {web};")));
    for reference in ["./flake#web", "path:flake"] {
        assert_eq!(output_of(&project.service(nix(json!(reference))).unwrap()), "flake\n", "{reference}");
    }
    project
        .write("nixpkgs/default.nix", &format!("{{ system, ... }}: {{ tools.web = {}; }}", derivation("web", "pkgs")));
    assert_eq!(output_of(&project.service(nix(json!("tools.web"))).unwrap()), "pkgs\n");
}

#[test]
fn nix_errors_are_passed_through() {
    let project = Project::new();
    let fails = |package: Value| project.service(nix(package)).expect_err("it is no good");
    let text = |text: &str| json!({"name": "web", "text": text});
    let error = fails(text("{ api = 1; web = 2; }"));
    assert!(error.contains("service web") && error.contains("no derivation") && error.contains("api, web"), "{error}");
    let error = fails(json!({"name": "web", "text": "{ api = 1; }", "attribute": "web"}));
    assert!(error.contains("has no attribute web") && error.contains("api"), "{error}");
    let error = fails(text("derivation {"));
    assert!(error.contains("syntax error"), "{error}");
    let error = fails(json!({"file": "none.nix"}));
    assert!(error.contains("none.nix") && error.contains("No such file"), "{error}");
    let error = fails(text("import ./x.nix"));
    assert!(error.contains("./x.nix is relative"), "{error}");
    let broken = derivation("web", "x").replace("mkdir", "echo the compiler says no >&2; exit 3; mkdir");
    let error = fails(text(&broken));
    assert!(error.contains("the compiler says no") && error.contains("the full log is in"), "{error}");
    let log = error.split("the full log is in ").nth(1).unwrap().lines().next().unwrap();
    assert!(fs::read_to_string(log).unwrap().contains("the compiler says no"), "{log}");
}

#[test]
fn failed_build_does_not_block_the_others() {
    let project = Project::new();
    let good = nix(json!({"name": "web", "text": derivation("web", "good")}));
    let mut both = spec(&json!({"bad": nix(json!({"name": "bad", "text": "throw \"no\""})), "web": good}), &json!({}));
    let build = project.build(&mut both).unwrap();
    assert_eq!((build.built.len(), build.failed.len(), build.cached), (1, 1, 0));
    assert_eq!(project.build(&mut both).unwrap().cached, 0, "what is built already in a spec is not asked for again");
}

#[test]
fn impure_expressions_are_not_cached() {
    let project = Project::new();
    let cached = |text: &str| {
        let fresh = || spec(&json!({"web": nix(json!({"name": "web", "text": text}))}), &json!({}));
        project.build(&mut fresh()).unwrap();
        project.build(&mut fresh()).unwrap().cached
    };
    assert_eq!(cached(&derivation("web", "x")), 1);
    assert_eq!(cached(&format!("builtins.seq builtins.currentTime ({})", derivation("web", "x"))), 0);
    let pinned = "builtins.fetchTarball { url = \"https://x\"; sha256 = \"0\"; }";
    let unpinned = "builtins.fetchTarball \"https://y\"";
    let with = |unused: &str| format!("let unused = [ {unused} ]; in {}", derivation("web", "y"));
    assert_eq!(cached(&with(&format!("({pinned})"))), 1);
    assert_eq!(cached(&with(&format!("({pinned}) ({unpinned})"))), 0);
}

#[test]
fn build_output_is_streamed() {
    let project = Project::new();
    let text = derivation("web", "x").replace("mkdir", "echo compiling >&2; mkdir");
    let mut wanted = spec(&json!({"web": nix(json!({"name": "web", "text": text}))}), &json!({}));
    assert!(matches!(wanted.services["web"].unit.run, Run::Nix { .. }));
    let lines = Mutex::new(Vec::new());
    let stop = AtomicBool::new(false);
    let cache = project.cache();
    let scope = Scope {
        reserved: Vec::new(),
        directory: project.directory.path().join("shop"),
        nixpkgs: Some("x".into()),
        lock: Default::default(),
        program: Some("/bin/true".into()),
        search_path: None,
        bases: false,
        impure: false,
        sandboxed: false,
    };
    let all = targets(&wanted, &scope, &project.nix).unwrap().targets;
    let builder = Builder {
        evaluate_only: false,
        nix: &project.nix,
        cache: &cache,
        jobs: 1,
        timeout: Duration::from_secs(60),
        builders: Vec::new(),
        stop: &stop,
    };
    let on_event = |_: &icefield_nix::Target, event: icefield_nix::Event<'_>| {
        if let icefield_nix::Event::Output(line) = event {
            lines.lock().push(line.to_owned());
        }
    };
    let build = builder.build(&all, &on_event).unwrap();
    substitute_outputs(&mut wanted, &build.built);
    let lines = lines.into_inner();
    assert!(lines.iter().any(|line| line.contains("compiling")), "{lines:?}");
}
