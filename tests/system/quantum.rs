//! Quantum circuits on a cluster, and the solvers that they have inspired.

use std::process::Stdio;

use serde_json::{Value, json};

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, TestEnvironment, all_healthy, example, replicas};

fn words(text: &str) -> Vec<String> {
    let examples = example("quantum");
    text.split(' ').map(|word| word.replace("EXAMPLES", examples.to_str().unwrap())).collect()
}

/// Returns the arguments for the chain of spins with these sizes, with results that can be compared.
fn chain(spins: u32, steps: u32, more: &str) -> Vec<String> {
    let inputs = format!("--input spins={spins} --input steps={steps}");
    words(format!("quantum run EXAMPLES/chain.qasm {inputs} --seed 7 --expect Z11 --json {more}").trim())
}

#[track_caller]
fn assert_same(found: &Value, expected: &Value) {
    assert_eq!(found["results"]["counts"], expected["results"]["counts"]);
    let value = |outcome: &Value| outcome["results"]["expectations"][0]["value"].as_f64().unwrap();
    assert!((value(found) - value(expected)).abs() < 1e-9, "{found} {expected}");
}

#[track_caller]
fn assert_nothing_is_left(environment: &TestEnvironment) {
    assert_eq!(environment.json(["quantum", "list", "--json"])["runs"], json!([]));
    assert_eq!(environment.json(["secret", "list", "--json"])["secrets"], json!([]));
}

#[test]
fn a_tenant_runs_a_split_circuit_within_its_quota() {
    let mut cluster = LocalCluster::start();
    let fleet = r#"cluster("lab")
node("n1", cpu = 4, memory = "2GiB")
node("n2", cpu = 4, memory = "2GiB")
namespace("physics", memory = "600MiB", host_processes = True)"#;
    let file = cluster.environment.write("icefield.star", fleet);
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);
    cluster.join(&["n1", "n2"]);
    cluster.wait_for_heartbeat(&["n1", "n2"]);
    let student = cluster.token(&["auth", "token", "create", "sam", "--role", "deployer", "--namespace", "physics"]);
    let run = |token: &str, arguments: Vec<String>| {
        cluster.run_as(token, &arguments.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let split = run(&student, chain(12, 3, "--replicas 2"));
    assert!(
        split.code == Some(0) && split.stderr.contains("\nphysics/chain-") && split.stderr.contains("on n1, n2"),
        "{split:#?}"
    );
    let beyond = run(&student, chain(26, 1, ""));
    assert!(beyond.stderr.contains("quota") && beyond.stderr.contains("24 qubits would fit"), "{beyond:#?}");
    let elsewhere = run(&student, chain(12, 1, "--namespace quantum"));
    let viewer = run(&cluster.token(&["auth", "token", "create", "vic", "--role", "viewer"]), chain(12, 1, ""));
    assert!(elsewhere.code == Some(1) && viewer.code == Some(1), "{elsewhere:#?} {viewer:#?}");
    // The placement problem covers all namespaces.
    let rebalance = run(&student, words("cluster rebalance --solver qaoa --seconds 1 --json"));
    assert!(rebalance.code == Some(1) && rebalance.stderr.contains("namespace"), "{rebalance:#?}");
    assert_nothing_is_left(&cluster.environment);
}

const SPREAD: &str = r#"cluster("c")
for name in ["a", "b", "c"]:
    node(name, cpu = 2, memory = "1GiB")
placement(rebalance = var("every", default = "12h"))
service("web", run = exec(["sleep", "1000"]), replicas = 3, cpu = "100m", memory = "16MiB", spread = [spread("node")],
    update = rolling(healthy_for = "0s"))"#;

#[test]
fn each_solver_finds_a_better_layout_and_a_rule_accepts_one() {
    let environment = TestEnvironment::new();
    let cluster = DevCluster::start(&environment, &environment.write("icefield.star", SPREAD), None);
    let on_c = |status: &Value| replicas(status).iter().filter(|replica| replica["node"] == "c").count();
    let crowd = || {
        environment.ok(["node", "drain", "c", "--wait"]);
        cluster.until("all are healthy", all_healthy);
        environment.ok(["node", "uncordon", "c"]);
    };
    crowd();
    let plan = environment.json(words("cluster rebalance --solver auto --seconds 2 --json"));
    let solvers: Vec<_> =
        plan["solvers"].as_array().unwrap().iter().map(|own| (own["solver"].clone(), own["won"].clone())).collect();
    assert_eq!(json!(solvers), json!([["search", true], ["bifurcation", false]]), "{plan}");
    assert!(plan["solvers"].as_array().unwrap().iter().all(|own| own["cost"].is_number()), "{plan}");
    environment.ok(words("cluster rebalance --solver bifurcation --seconds 1 --yes"));
    let explained = environment.ok(["explain", "web"]);
    assert!(explained.contains("bifurcation found the layout, which saves 12"), "{explained}");

    crowd();
    let plan = environment.json(words("cluster rebalance --solver qaoa --seconds 1 --moves 0 --ahead 90m --json"));
    assert!(plan["solvers"][0]["solver"] == "qaoa" && plan["changes"] == json!([]), "{plan}");
    environment.ok(words("cluster rebalance --solver qaoa --seconds 2 --yes"));
    let explained = environment.ok(["explain", "web"]);
    assert!(explained.contains("qaoa found the layout, which saves 12"), "{explained}");

    crowd();
    environment.ok(words("apply --yes -D every=10s"));
    cluster.until("the rule has moved a replica", |status| on_c(status) == 1 && all_healthy(status));
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn a_split_run_outlives_a_node_and_ctrl_c_removes_one() {
        let environment = TestEnvironment::new();
        // Each rack has capacity for exactly four replicas, so those of a lost node must move to the other.
        let racks = r#"cluster("lab")
for name, rack in [("a", "1"), ("b", "1"), ("c", "2"), ("d", "2")]:
    node(name, cpu = 2, memory = "1GiB", labels = {"rack": rack})"#;
        let cluster = DevCluster::start(&environment, &environment.write("icefield.star", racks), None);
        let whole = environment.json(chain(12, 1500, ""));
        let run = environment.json(chain(12, 1500, "--replicas 4 --checkpoint 0s --detach"))["run"]
            .as_str()
            .unwrap()
            .to_owned();
        let status = cluster.until("the replicas run", |status| replicas(status).len() == 4 && all_healthy(status));
        assert!(replicas(&status).iter().all(|replica| replica["node"] == "a" || replica["node"] == "b"), "{status}");
        let first = replicas(&status)[0];
        let state = format!("/proc/{}/cwd/state.json", first["pid"]);
        wait_for("a checkpoint", || {
            let state: Value = serde_json::from_slice(&std::fs::read(&state).unwrap_or_default()).unwrap_or_default();
            state["running"]["saved"].is_number() || state["done"].is_object()
        });
        environment.ok(["dev", "kill-node", first["node"].as_str().unwrap()]);
        let split = environment.json(["quantum", "result", &run, "--json"]);
        assert_same(&split, &whole);
        assert!(split["replicas"] == 4 && split["resumed"].as_f64() > Some(0.0), "{split}");
        assert_nothing_is_left(&environment);

        let mut long = environment.command();
        let mut long = long.args(chain(18, 500, "--replicas 2")).stderr(Stdio::null()).spawn().unwrap();
        cluster.until("the next run", |status| {
            status["services"].as_array().unwrap().iter().any(|own| own["running"] == 2 && own["desired"] == 2)
        });
        assert!(std::process::Command::new("kill").args(["-INT", &long.id().to_string()]).status().unwrap().success());
        assert_eq!(long.wait().unwrap().code(), Some(130));
        assert_nothing_is_left(&environment);
        cluster.stop();
    }

    #[test]
    fn a_circuit_gives_a_histogram_and_what_does_not_fit_is_refused() {
        let environment = TestEnvironment::new();
        let cluster = DevCluster::start(&environment, &example("quantum"), None);
        let histogram = environment.ok(words("quantum run EXAMPLES/grover.qasm --seed 1 --amplitudes 1"));
        assert!(
            histogram.contains(&"█".repeat(40)) && histogram.contains("101    +0.972272 +0.000000i  0.945"),
            "{histogram}"
        );

        let refused = |arguments: Vec<String>, parts: &[&str]| {
            let outcome = environment.run(arguments);
            assert!(outcome.code == Some(1) && parts.iter().all(|part| outcome.stderr.contains(part)), "{outcome:#?}");
        };
        refused(chain(60, 1, ""), &["60 qubits does not fit", "needs 16 EiB", "27 qubits would fit"]);
        refused(chain(26, 1, "--replicas 1"), &["does not fit on 1 replica", "the circuit fits without --replicas"]);
        refused(chain(12, 1, "--cpu 3"), &["cpu rules out 4 nodes"]);
        let run = environment.ok(words("quantum run EXAMPLES/grover.qasm --detach"));
        wait_for("its end", || environment.json(words("quantum list --json"))["runs"][0]["stage"] == "done");
        refused(chain(60, 1, ""), &["other runs hold their resources"]);
        environment.ok(["quantum", "stop", run.trim()]);
        // This task is too large for a secret, so it travels in the package.
        environment.write("long.qasm", &format!("qubit q;\n{}", "x q;\n".repeat(10_001)));
        assert_eq!(
            environment.json(words("quantum run long.qasm --shots 5 --json"))["results"]["counts"],
            json!({"1": 5})
        );
        environment.write("endless.qasm", "qubit q; bit c;\nwhile (!c) { z q; }");
        refused(words("quantum run endless.qasm"), &["the loop at endless.qasm:2 did not terminate"]);
        environment.write("outside.qasm", "include \"/etc/passwd\";");
        refused(
            words("quantum check outside.qasm"),
            &["outside.qasm:1: /etc/passwd is not a file in the circuit's directory"],
        );
        assert_nothing_is_left(&environment);
        cluster.stop();
    }
}
