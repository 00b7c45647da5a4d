//! The dashboard in a real Chromium. The scripts of `crates/dashboard/tests` do what a person does.

use std::path::Path;
use std::process::Command;

use icefield_lab::require;

use crate::common::secure::SecureCluster;
use crate::common::{DevCluster, Outcome, TestEnvironment, example};

/// Runs a script with the command `icefield` of `environment`, and with further arguments.
fn run_script(name: &str, environment: &TestEnvironment, arguments: &[&str]) {
    let icefield = environment.command();
    let mut node = Command::new("node");
    node.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../dashboard/tests").join(name)).args(arguments);
    for (variable, value) in icefield.get_envs() {
        match value {
            Some(value) => node.env(variable, value),
            None => node.env_remove(variable),
        };
    }
    let outcome =
        Outcome::from(node.env("ICEFIELD", icefield.get_program()).current_dir(environment.path("")).output().unwrap());
    assert_eq!(outcome.code, Some(0), "{}{}", outcome.stdout, outcome.stderr);
}

#[test]
fn a_newcomer_finds_why_orders_fail_and_undoes_the_upgrade() {
    require::programs(&["chromium", "node"]);
    let environment = TestEnvironment::new();
    for file in std::fs::read_dir(example("shop")).unwrap().flatten().filter(|entry| entry.path().is_file()) {
        let text = std::fs::read_to_string(file.path()).unwrap();
        // The charts are to have some points within the time of a test.
        let faster = text.replace("cluster(\"shop\")", "cluster(\"shop\")\ntelemetry(every = \"2s\")");
        // A busy machine must not use up the error budget.
        let lenient = faster.replace(", latency = \"300ms\"", "");
        environment.write(&format!("shop/{}", file.file_name().display()), &lenient);
    }
    let cluster = DevCluster::running_already(&environment);
    let printed = environment.ok(["dev", "shop", "--detach", "--timeout=5m"]);
    let after = |words: &str| {
        printed.lines().find_map(|line| line.trim().strip_prefix(words)).unwrap_or_else(|| panic!("{printed}"))
    };
    let web = format!("http://{}/", crate::system::gateway::Entrance::of(&cluster, "web").at("http"));
    run_script("shop.mjs", &environment, &[after("dashboard: "), &web]);
    cluster.stop();
}

#[test]
fn people_log_in_get_their_roles_and_run_no_script_of_a_tenant() {
    require::programs(&["chromium", "node"]);
    let mut cluster = SecureCluster::start();
    cluster.join(&["n1"]);
    run_script("people.mjs", &cluster.environment, &[&cluster.url("s1")]);
}
