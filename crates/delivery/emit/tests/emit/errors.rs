//! Checks that unsupported values are rejected, with an error that names the service and the field.

use crate::common::{emit, name, plans, shop};
use icefield_emit::Target;
use icefield_spec::{Closures, ConfigFile, FileContent, FileMode, NixSource, Package, Run, Spec};
use insta::assert_snapshot;

/// Returns the error for the shop after `change`.
fn error_for(target: Target, change: impl FnOnce(&mut Spec)) -> String {
    let mut spec = shop(target == Target::Nix);
    change(&mut spec);
    emit(target, &spec, &[]).expect_err("it cannot be written").to_string()
}

/// Returns the error after a change of the service `web`.
fn web_error(change: impl FnOnce(&mut icefield_spec::Unit)) -> String {
    let message = |target| {
        let mut spec = shop(target == Target::Nix);
        spec.services.retain(|name, _| *name == "web");
        spec
    };
    let mut specs = Target::ALL.map(message);
    change(&mut specs[0].services.get_mut("web").expect("it is declared").unit);
    specs[1].services.get_mut("web").expect("it is declared").unit = specs[0].services["web"].unit.clone();
    let [nix, systemd] = [(Target::Nix, &specs[0]), (Target::Systemd, &specs[1])]
        .map(|(target, spec)| emit(target, spec, &[]).expect_err("it cannot be written").to_string());
    assert_eq!(nix, systemd);
    nix
}

fn exec(command: &[&str]) -> Run {
    Run::Exec { command: command.iter().map(|word| (*word).to_owned()).collect() }
}

#[test]
fn characters_that_no_process_can_be_given() {
    let message = web_error(|unit| unit.run = exec(&["web", "a\0b"]));
    assert_snapshot!(message, @r"argument 1 of service web contains the character '\0', which is not allowed in the environment or command line of a process; remove it");
    let message = web_error(|unit| drop(unit.env.insert("GREETING".into(), "a\0b".into())));
    assert_snapshot!(message, @r"variable GREETING of service web contains the character '\0', which is not allowed in the environment or command line of a process; remove it");
}

#[test]
fn characters_that_systemd_would_ignore_the_variable_for() {
    let message = web_error(|unit| drop(unit.env.insert("GREETING".into(), "\u{1b}[1mhello".into())));
    assert_snapshot!(message, @r"variable GREETING of service web contains the character '\u{1b}', which is not allowed in the environment of a systemd unit; remove it");
}

#[test]
fn dangling_references() {
    let message = web_error(|unit| unit.run = exec(&["web", "$PORT_HTPP"]));
    assert_snapshot!(message, @"argument 1 of service web: unknown variable $PORT_HTPP");
    let message = web_error(|unit| drop(unit.env.insert("GREETING".into(), "$PLAIN".into())));
    assert_snapshot!(message, @"variable GREETING of service web: unknown variable $PLAIN");
}

#[test]
fn programs_that_cannot_be_started() {
    assert_snapshot!(web_error(|unit| unit.run = exec(&[])), @"service web has no command; specify the executable and its arguments");
    assert_snapshot!(web_error(|unit| unit.run = exec(&[""])), @r#"cannot start service web: executable "" is empty"#);
    assert_snapshot!(web_error(|unit| unit.run = exec(&["A=b"])), @r#"cannot start service web: executable "A=b" contains "="; use an absolute path"#);
    assert_snapshot!(web_error(|unit| unit.run = exec(&["-x"])), @r#"cannot start service web: executable "-x" starts with "-"; use an absolute path"#);
}

#[test]
fn files_that_only_agents_give_to_nodes() {
    let package = Package::Directory { path: "app".into(), exclude: Vec::new() };
    let message = web_error(|unit| unit.run = Run::Package { package, command: vec!["./web".into()] });
    assert_snapshot!(message, @"service web has a package, which only cluster agents can distribute; build it with Nix (run = nix(…)), or install it on the nodes and remove package");
}

#[test]
fn a_working_directory_that_only_agents_create() {
    let of_web = |workdir: &str| web_error(|unit| unit.process.workdir = Some(workdir.into()));
    assert_snapshot!(of_web("data"), @r#"service web has workdir "data", which only agents create; use a volume ("$VOLUME_…") or an absolute path"#);
    assert_snapshot!(of_web("/$NOPE"), @"the working directory of service web: unknown variable $NOPE");
}

#[test]
fn invalid_options() {
    let of_base = |option: &str, value: serde_json::Value| {
        error_for(Target::Nix, |spec| {
            let base = spec.bases.values_mut().next().expect("there is a base");
            base.nixos.insert(option.into(), value);
        })
    };
    assert_snapshot!(of_base("imports", serde_json::json!(["x"])), @r#"base std: "imports" is not a NixOS option; write imports, options and the like as a module"#);
    assert_snapshot!(of_base("\"imports\".a", serde_json::json!(1)), @r#"base std: "\"imports\".a" is not a NixOS option; write imports, options and the like as a module"#);
    assert_snapshot!(of_base("a..b", serde_json::json!(1)), @r#"base std: "a..b" is not an attribute path: a name is missing"#);
    assert_snapshot!(of_base("a.b", serde_json::json!([u64::MAX])), @r#"base std: 18446744073709551615 in option "a.b" is too large for an integer in Nix"#);
    assert_snapshot!(of_base("a.b", serde_json::json!("a\0b")), @r"bases/std.nix contains the character '\0', which is not allowed in a Nix file; remove it");
}

fn nix(package: &str, program: &str) -> Run {
    let package = NixSource::Reference(package.into());
    Run::Nix { package, command: vec![program.into()], closures: Closures::new() }
}

#[test]
fn invalid_packages() {
    let of_cow = |target, package: &str, command: &str| {
        error_for(target, |spec| {
            spec.services.retain(|name, _| *name == "cow");
            let unit = &mut spec.services.get_mut("cow").expect("it is declared").unit;
            unit.run = nix(package, command);
        })
    };
    assert_snapshot!(of_cow(Target::Nix, "cow say", "moo"), @r#"service cow: invalid package "cow say": attribute paths are made of letters, digits, "_", "-" and "'", with dots between"#);
}

#[test]
fn a_path_within_a_package_needs_the_nix_target() {
    let mut spec = shop(false);
    let unit = &mut spec.services.get_mut("cow").expect("it is declared").unit;
    unit.run = nix("cowsay", "share/cow");
    let error = emit(Target::Systemd, &spec, &plans(&spec)).expect_err("the store path is not known");
    assert_snapshot!(error, @r#"cannot start service cow: executable "share/cow" is a path inside its package, which target systemd cannot resolve; name an executable in its bin directory, or use target nix"#);
    emit(Target::Nix, &spec, &plans(&spec)).expect("Nix knows the path");
}

#[test]
fn inconsistent_node_configs() {
    let spec = shop(true);
    let mut odd = plans(&spec);
    odd[0].address = "10.0.0.1\nEvil=1".into();
    let message = |plans: &[_]| emit(Target::Nix, &spec, plans).expect_err("it cannot be written").to_string();
    assert_snapshot!(message(&odd), @r"the address of node metal-1 contains the character '\n', which is not allowed in the environment of a systemd unit; remove it");

    let mut odd = plans(&spec);
    odd[0].base = Some(name("gone"));
    assert_snapshot!(message(&odd), @"node metal-1 is built from the base gone, which is not declared");

    // The old revision of a rollout is not in the spec, so its unit must be in the node config.
    let mut odd = plans(&spec);
    let current = spec.services["web"].revision();
    odd[0].units.retain(|revision, unit| *revision == current || unit.service != "web");
    assert_snapshot!(message(&odd), @"the config of node metal-1 has replica web/2 but no unit for its revision; recompile the node config");
}

#[test]
fn runtime_only_files_and_unsupported_secrets() {
    let of_web = |target: Target, content: FileContent, run: Option<Run>| {
        error_for(target, |spec| {
            let file = ConfigFile { content: content.clone(), mode: FileMode::DEFAULT, reload: None };
            let unit = &mut spec.services.get_mut("web").expect("it is declared").unit;
            unit.files.insert("app.toml".into(), file);
            unit.run = run.clone().unwrap_or_else(|| unit.run.clone());
        })
    };
    let template = |text: &str| FileContent::Template {
        template: text.into(),
        references: icefield_template::references(text).unwrap_or_default(),
    };
    assert_snapshot!(of_web(Target::Systemd, template("{{ endpoints.api.grpc | first }}"), None), @r#"file "app.toml" of service web contains endpoints of api, which change at runtime, but target systemd cannot update files; read api.json in $ICEFIELD_ENDPOINTS (uses = ["api"]), or use DNS"#);
    assert_snapshot!(of_web(Target::Nix, template("{{ secrets.key }}"), None), @r#"file "app.toml" of service web is a template that uses secret key, but generated files never contain secrets; pass the secret as a separate file (content = secret("key"))"#);
    let secret = FileContent::Secret { secret: name("key") };
    assert_snapshot!(of_web(Target::Nix, secret, Some(Run::Nixos(Box::default()))), @r#"service web of kind nixos does not support files; define "app.toml" in its modules"#);
    let text = FileContent::Text { text: "x".into() };
    assert_snapshot!(of_web(Target::Nix, text, Some(Run::Microvm(Box::default()))), @r#"service web of kind microvm does not support files; define "app.toml" in its modules"#);
    let secret = error_for(Target::Nix, |spec| {
        let unit = &mut spec.services.get_mut("web").expect("it is declared").unit;
        unit.run = Run::Nixos(Box::default());
        unit.secret_env.insert("KEY".into(), icefield_spec::SecretVariable::Plain(name("key")));
    });
    assert_snapshot!(secret, @"service web of kind nixos has secrets in env, which only processes and containers support");
}
