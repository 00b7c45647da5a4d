//! Vertical autoscaling, node autoscaling and node failure prediction.

use std::fs;

use icefield_lab::require;
use icefield_spec::{Bytes, Cpu};
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, TestEnvironment, all_healthy, request_with, service};

/// A program that holds as many MiB as the file in its argument says.
const HOG: &str = r#"
import sys, time
held = []
while True:
    wanted = int(open(sys.argv[1]).read() or len(held))
    held = held[:wanted] + [b"x" * 2**20 for _ in range(wanted - len(held))]
    time.sleep(0.2)
"#;

/// A program that uses a thirtieth of a core.
const WORK: &str = r"
import time
began = time.monotonic()
while True:
    while time.process_time() * 30 < time.monotonic() - began:
        pass
    time.sleep(0.1)
";

/// Starts `web`, which runs [`HOG`] with the file `load`.
fn start(environment: &TestEnvironment, size: &str) -> DevCluster {
    let program = environment.write("hog.py", HOG);
    let load = environment.write("load", "1");
    let text = format!(
        r#"cluster("c")
node("n1", cpu = 4, memory = "4GiB")
telemetry(interval = "1s")
service("web", run = exec(["/usr/bin/python3", {program:?}, {load:?}]), update = rolling(healthy_for = "0s"), {size})"#
    );
    DevCluster::start(environment, &environment.write("icefield.star", &text), None)
}

fn amount<T: std::str::FromStr>(text: &Value) -> T {
    text.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{text} is no amount"))
}

fn web(status: &Value) -> (&Value, &Value) {
    let web = service(status, "web");
    (&web["size"], &web["replicas"][0])
}

#[test]
fn memory_grows_in_place_and_immediately_after_an_oom_kill() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let cluster = start(&environment, r#"memory = auto(start = "200MiB", max = "1GiB")"#);
    let first = cluster.until("it runs", all_healthy);
    let message = first["nodes"][0]["problems"].to_string();
    assert!(!message.contains("not enforced"), "this test needs root and writable cgroups: {message}");
    let load = |mebibytes: u32| fs::write(environment.path("load"), mebibytes.to_string()).unwrap();
    let events = || environment.ok(["events", "--kind", "scale"]);
    load(180);
    wait_for("more memory", || events().contains("which is near its limit"));
    cluster.until("the node has the new size", |status| {
        web(status).0["waiting"] == 0 && status["nodes"][0]["applied"] == status["nodes"][0]["generation"]
    });
    load(220);
    wait_for("it to use more than it began with", || {
        let status = fs::read_to_string(format!("/proc/{}/status", web(&first).1["pid"])).expect("the same process");
        let resident =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
        resident > Some(220_u32 << 10)
    });

    load(450);
    wait_for("twice as much", || events().contains("a replica was OOM-killed at"));
    cluster.until("it runs again", |status| all_healthy(status) && web(status).1["restarts"] != 0);
    assert_eq!(environment.run(["plan"]).code, Some(0), "the chosen size is no difference to the file");
    cluster.stop();
}

#[test]
fn a_size_that_is_not_used_shrinks_after_a_day_or_is_only_proposed() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let size = r#"cpu = auto(start = 2, day = "10s"), memory = auto(start = "1GiB", mode = "recommend")"#;
    let cluster = start(&environment, size);
    let first = cluster.until("it runs", all_healthy);
    let less = cluster
        .until("it has less cpu", |status| amount::<Cpu>(&status["nodes"][0]["cpu_used"]) < Cpu::from_millis(500));
    assert_eq!((&web(&less).1["pid"], &less["nodes"][0]["memory_used"]), (&web(&first).1["pid"], &"1GiB".into()));
    for command in ["status", "plan"] {
        let shown = environment.ok([command]);
        assert!(["SIZE OF", "m auto", "1GiB", "measured for"].iter().all(|text| shown.contains(text)), "{shown}");
    }
    assert!(amount::<Bytes>(&web(&less).0["proposed"]["memory"]) < Bytes::new(100 << 20), "{less:#}");
    cluster.stop();
}

#[test]
fn a_replica_leaves_a_node_that_runs_short_of_cpu() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let program = environment.write("work.py", WORK);
    // Both replicas fit on n1 by their requests, but their usage exceeds its capacity.
    let text = format!(
        r#"cluster("c")
node("n1", cpu = "40m", memory = "1GiB")
telemetry(interval = "1s")
service("web", run = exec(["/usr/bin/python3", {program:?}]), replicas = 2, cpu = auto(max = "20m", day = "1m"),
        update = rolling(healthy_for = "0s"))
"#
    );
    let cluster = DevCluster::start(&environment, &environment.write("icefield.star", &text), None);
    cluster.until("it runs", all_healthy);
    wait_for("the condition", || environment.run(["status"]).stdout.contains("max_overload is 0.1%"));
    environment.write("icefield.star", &format!(r#"{text}node("n2", cpu = 1, memory = "1GiB")"#));
    environment.ok(["apply", "--yes"]);
    wait_for("the move", || environment.ok(["events"]).contains("moved from n1 to n2: n1 risks overload"));
    cluster.until("it runs again", all_healthy);
    cluster.stop();
}

#[test]
fn a_pool_scales_up_for_replicas_and_drains_machines_before_terminating_them() {
    let mut cluster = LocalCluster::start();
    let text = r#"cluster("c")
pool("web", count = 2, cpu = 1, memory = "1GiB")
service("app", run = exec(["sleep", "1000"]), replicas = 4, cpu = var("cpu"), update = rolling(healthy_for = "0s"))"#;
    let file = cluster.environment.write("icefield.star", text);
    let apply = |cluster: &LocalCluster, cpu: &str| {
        cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait", "-D", &format!("cpu={cpu}")]);
    };
    apply(&cluster, "500m");
    // A file represents the power state of a machine.
    let switches = cluster.environment.path("on");
    fs::create_dir(&switches).unwrap();
    let start = format!("cd {switches:?} && echo $ICEFIELD_JOIN_TOKEN > new$$ && mv new$$ $ICEFIELD_NODE");
    // The first stop kills the autoscaler instead of the machine.
    let stop =
        format!("cd {switches:?}; if [ -e killed ]; then rm -f $ICEFIELD_NODE; else kill -9 $PPID; touch killed; fi");
    let arguments = ["machine", "autoscale", "web", "--scale-down-delay", "2s", "--start", &start, "--stop", &stop];
    cluster.spawn("scaler", arguments.map(Into::into).into());
    let mut running = std::collections::BTreeSet::new();
    let mut until_it_has = |cluster: &mut LocalCluster, machines: usize| {
        wait_for(&format!("{machines} machines"), || {
            for node in ["web-1", "web-2"] {
                match fs::read_to_string(switches.join(node)) {
                    Ok(token) if running.insert(node) => cluster.agent(node, &["s1"], &["--join", token.trim()]),
                    Err(_) if running.remove(node) => cluster.kill(node),
                    _ => {}
                }
            }
            running.len() == machines && all_healthy(&cluster.environment.json(["status", "--json"]))
        });
    };
    until_it_has(&mut cluster, 2);
    apply(&cluster, "200m");
    wait_for("the first stop", || switches.join("killed").exists());
    cluster.kill("scaler");
    cluster.spawn("scaler", arguments.map(Into::into).into());
    until_it_has(&mut cluster, 1);
    let events = || cluster.environment.ok(["events", "-n", "200"]);
    wait_for("the machine's end", || events().contains("stopped machine web-"));
    let events = events();
    assert!(
        events.lines().any(|line| line.contains("draining web-") && line.contains("the pool needs 1 machine")),
        "{events}"
    );
    let plan = cluster.environment.run(["plan", file.to_str().unwrap(), "-D", "cpu=500m"]);
    assert_eq!(plan.code, Some(2), "a machine that was ended still counts as room: {}", plan.stdout);
}

#[test]
fn disk_errors_raise_the_failure_risk_of_the_node() {
    let environment = TestEnvironment::new();
    let text = "cluster(\"c\")\nnode(\"n1\", cpu = 1, memory = \"1GiB\")\ntelemetry(interval = \"1s\")\n";
    let file = environment.write("icefield.star", &format!("{text}placement(risks = \"report\")"));
    let cluster = DevCluster::start(&environment, &file, None);
    let url = format!("{}/v1/nodes/n1/sample", cluster.status()["api"].as_str().unwrap());
    let mut errors = 1_000_000;
    wait_for("the risk", || {
        errors += 1;
        let sample =
            format!(r#"{{"replicas": [], "hardware": {{"memory_errors": 0, "disk_errors": {errors}, "clock": 0}}}}"#);
        let (code, answer) = request_with(&url, "POST", &cluster.authorization(), &sample);
        assert_eq!(code, 200, "{answer}");
        environment.ok(["status"]).contains("risk of failure: disk errors")
    });
    environment.write("icefield.star", text);
    environment.ok(["apply", "--yes"]);
    wait_for("its end", || environment.ok(["events"]).contains("no longer at risk of failure"));
    cluster.stop();
}

#[test]
fn check_rejects_invalid_sizes() {
    let environment = TestEnvironment::new();
    for (call, arguments, expected) in [
        ("service", "cpu = auto(min = 2, max = 1)", "must be at least min (2)"),
        ("service", r#"memory = auto(start = "2GiB", max = "1GiB")"#, "start is 2GiB"),
        ("service", "memory = auto(max = 512)", "too little to run a process"),
        ("service", "cpu = auto(min = 0)", "min must be greater than 0"),
        ("service", r#"cpu = auto(max = "1GiB")"#, "max of auto()"),
        ("service", r#"cpu = auto(scale_down_delay = "1s")"#, "only apply to replicas"),
        ("service", "cpu = auto(), replicas = auto(max = 3)", "which auto() changes as well"),
        ("service", "replicas = auto()", "requires max for replicas"),
        ("job", "memory = auto()", "a job has a fixed size"),
    ] {
        let text = format!(
            "cluster(\"c\")\nnode(\"n\", cpu = 4, memory = \"4GiB\")\n{call}(\"a\", run = exec([\"x\"]), {arguments})"
        );
        environment.write("icefield.star", &text);
        let outcome = environment.run(["check"]);
        assert!(outcome.code == Some(1) && outcome.stderr.contains(expected), "{arguments}: {}", outcome.stderr);
    }
}
