//! The sandbox in which Nix evaluates and builds untrusted files.

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use icefield_lab::require;

use crate::common::{TestEnvironment, WAIT_TIMEOUT};

/// Returns a work directory with a config whose package is `shop/web.nix`.
fn shop() -> TestEnvironment {
    require::program("nix");
    let mut environment = TestEnvironment::new();
    environment.use_own_store();
    environment.write(
        "shop/icefield.star",
        r#"
cluster("shop")
node("a", cpu = 1, memory = "1GiB")
service("web", run = nix(nix_file("web.nix"), ["web"]), cpu = 1, memory = "64MiB")
"#,
    );
    environment
}

/// Returns the whole output of a build of `expression`, which must fail.
fn error_of(environment: &TestEnvironment, expression: &str) -> String {
    environment.write("shop/web.nix", expression);
    let outcome = environment.run(["build", "shop", "--logs"]);
    assert_eq!(outcome.code, Some(1), "{outcome:#?}");
    outcome.stderr + &outcome.stdout
}

#[test]
fn an_evaluation_follows_the_users_settings_and_cannot_read_them() {
    let mut environment = shop();
    environment.set("XDG_CONFIG_HOME", environment.path("config").display().to_string());
    environment.write("config/nix/nix.conf", "access-tokens = example.org=hunter2\n!include more.conf\n");
    // Nix checks the path as it is written, and the download decodes it.
    environment.write("shop/%2e%2e/config/nix/nix.conf", "a decoy");
    let download = r#"builtins.readFile (builtins.fetchurl "file://${toString ./.}/%2e%2e/config/nix/nix.conf")"#;
    for expression in [download, r#"builtins.getEnv "NIX_CONFIG""#] {
        let error = error_of(&environment, &format!("throw ({expression})"));
        assert!(!error.contains("hunter2"), "{error}");
    }
    environment.write("config/nix/more.conf", "trace-function-calls = true\n");
    let error = error_of(&environment, r#"throw "the end""#);
    assert!(error.contains("function-trace"), "{error}");
}

#[test]
fn a_build_gets_no_secret_variables() {
    let mut environment = shop();
    environment.set("ICEFIELD_SECRET_DB", "hunter2");
    environment
        .set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstitute = false\naccess-tokens = a=hunter2");
    let download = r#"derivation {
      name = "web"; system = builtins.currentSystem; builder = "/bin/sh";
      outputHashAlgo = "sha256"; outputHash = "0000000000000000000000000000000000000000000000000000";
      impureEnvVars = [ "NIX_CONFIG" "ICEFIELD_SECRET_DB" ];
      args = [ "-c" "echo it got $ICEFIELD_SECRET_DB $NIX_CONFIG; exit 1" ];
    }"#;
    let error = error_of(&environment, download);
    assert!(error.contains("it got") && !error.contains("hunter2"), "{error}");
}

#[test]
fn an_evaluation_is_killed_when_its_command_exits() {
    let environment = shop();
    let endless = "let all = builtins.genList (n: n) 100000; sum = f: builtins.foldl' (a: _: f a) 0 all; in";
    environment.write("shop/web.nix", &format!("{endless} builtins.trace \"begun\" (sum (_: sum (_: sum (a: a))))"));
    let mut build =
        environment.command().args(["build", "shop"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let eventually = |condition: &dyn Fn() -> bool, patience| {
        let began = Instant::now();
        while !condition() && began.elapsed() < patience {
            std::thread::sleep(Duration::from_millis(50));
        }
        condition()
    };
    let texts = |directory: &std::path::Path, file: &str| -> Vec<String> {
        let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter_map(|path| fs::read_to_string(if file.is_empty() { path } else { path.join(file) }).ok()).collect()
    };
    let has_begun =
        eventually(&|| texts(&environment.path("home/nix/logs"), "").concat().contains("begun"), WAIT_TIMEOUT);
    let store = environment.path("store").display().to_string();
    let is_gone = || !texts("/proc".as_ref(), "cmdline").concat().contains(&store);
    let was_there = !is_gone();
    build.kill().unwrap();
    build.wait().unwrap();
    assert!(has_begun && was_there && eventually(&is_gone, Duration::from_secs(20)), "{has_begun} {was_there}");
}
