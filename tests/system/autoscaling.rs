//! Horizontal autoscaling.

use std::fs;

use icefield_lab::require;

use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill, service};

/// A service whose first replica reports the length of a queue. The file `LOAD` has it, as an expression of Python in which `t` is the time.
/// With `"fail"`, it is 0, and the metrics of the second replica fail.
const WORKER: &str = r#"
import http.server, os, socketserver, sys, time
class Metrics(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        length = eval(open(os.environ["LOAD"]).read() or "None", {"t": time.time()})
        if length == "fail" and os.environ["ICEFIELD_INDEX"] == "1":
            return self.send_error(500)
        line = f"queue_length {0 if length == 'fail' else length}\n" if length and os.environ["ICEFIELD_INDEX"] == "0" else ""
        self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{line}".encode())
time.sleep(float(sys.argv[1]))
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Metrics).serve_forever()
"#;

/// Starts a node with capacity for five replicas of `web`, whose queue length is `load`.
fn start(environment: &TestEnvironment, auto: &str, load: &str, seconds: u32) -> DevCluster {
    let program = environment.write("worker.py", WORKER);
    let load = environment.write("load", load);
    let text = format!(
        r#"cluster("c")
node("n1", cpu = 5, memory = "4GiB")
telemetry(interval = "1s")
service("web", run = exec(["/usr/bin/python3", {program:?}, "{seconds}"]), cpu = 1, env = {{"LOAD": {load:?}, "V": var("v", default = "1")}},
    ports = {{"http": dynamic()}}, health = tcp("http", interval = "200ms"), drain = "0s", metrics = http("/metrics", port = "http"),
    update = rolling(healthy_for = "0s"), replicas = auto(target = {{"queue_length": 10}}, scale_down_delay = "2s", {auto}))"#
    );
    DevCluster::start(environment, &environment.write("icefield.star", &text), None)
}

fn events(environment: &TestEnvironment) -> String {
    environment.run(["events", "--kind", "scale"]).stdout
}

fn until_it_has(cluster: &DevCluster, replicas: u32) {
    cluster.until(&format!("web has {replicas} replicas"), |status| {
        let web = service(status, "web");
        web["desired"] == replicas && web["healthy"] == replicas
    });
}

#[test]
fn autoscaling_respects_bounds_and_manual_overrides() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let cluster = start(&environment, r#"max = var("max", default = 4), mode = var("mode", default = "act")"#, "5", 0);
    let load = |length: &str| fs::write(environment.path("load"), length).unwrap();
    let says = |text: &str| wait_for(text, || events(&environment).contains(text));
    load("30");
    until_it_has(&cluster, 3);
    says("scaled from 1 to 3 replicas: the load is at 300% of the target for queue_length");
    assert_eq!(environment.run(["plan"]).code, Some(0), "the chosen number is no difference to the file");
    environment.ok(["apply", "--yes", "-D", "v=2"]);
    wait_for("the same number", || environment.ok(["status"]).contains("3/3 auto 1-4"));

    load("-30");
    says("no metrics for its target");
    assert_eq!(service(&cluster.status(), "web")["desired"], 3);
    load("'fail'");
    std::thread::sleep(std::time::Duration::from_secs(6));
    assert_eq!(service(&cluster.status(), "web")["desired"], 3);
    load("1e6");
    says("its load needs more replicas than its max");
    until_it_has(&cluster, 4);
    environment.ok(["apply", "--yes", "--no-wait", "-D", "v=2", "-D", "max=8"]);
    says("to 5 replicas: not enough node capacity or quota for more");

    // Autoscaling continues under the next leader.
    let leader = cluster.status()["leader"].clone();
    let running = cluster.running();
    kill(&running["servers"].as_array().unwrap().iter().find(|server| server["name"] == leader).unwrap()["pid"]);
    load("20");
    until_it_has(&cluster, 2);

    environment.ok(["service", "scale", "web", "3"]);
    wait_for("the reason", || {
        environment.run(["service", "forecast", "web"]).stdout.contains("pinned by `icefield service scale`")
    });
    assert_eq!(service(&cluster.status(), "web")["desired"], 3);
    environment.ok(["service", "scale", "web", "--reset", "--no-wait"]);
    until_it_has(&cluster, 2);
    environment.ok(["apply", "--yes", "-D", "v=2", "-D", "mode=recommend"]);
    load("40");
    says("recommends 4 replicas instead of 2");
    assert_eq!(service(&cluster.status(), "web")["desired"], 2);
    cluster.stop();
}

#[test]
fn check_rejects_invalid_autoscaling() {
    let environment = TestEnvironment::new();
    for (arguments, expected) in [
        (r#"auto(max = 2, idle = "1m")"#, "add min = 0"),
        (r#"auto(min = 0, idle = "0s")"#, "from 1s to 24h"),
        (r#"auto(min = 0, mode = "recommend")"#, "cannot scale to zero"),
        ("auto(min = 5, max = 2)", "must be from min (5)"),
        (r#"auto(max = 2, target = {"cpu": 70})"#, "write 0.7 for 70 %"),
        (r#"auto(max = 2, target = {"cpu": -1})"#, "invalid target"),
        (r#"auto(max = 2, target = {"requests": 70})"#, "add metrics = http"),
        (r#"auto(max = 2, target = {"slo": "fast"})"#, "has no SLO \"fast\""),
        (r#"auto(max = 2, target = {"q": promql("x", per_replica = 1)})"#, "promql() needs a Prometheus"),
        (r#"auto(max = 2, target = {"q": promql("x", max = 1)})"#, "takes per_replica"),
        (r#"2, update = canary(analysis = {"q": promql("x")})"#, "neither min nor max"),
        ("auto(max = 2, target = {})", "the target is empty"),
        (r#"auto(max = 2, day = "7d")"#, "from 10s to 24h"),
        (r#"auto(max = 2), volumes = {"data": volume()}"#, "cannot be autoscaled"),
        ("auto(max = 2), daemon = True", "cannot set replicas"),
    ] {
        let text = format!(
            "cluster(\"c\")\nnode(\"n\", cpu = 1, memory = \"1GiB\")\nservice(\"a\", run = exec([\"x\"]), replicas = {arguments})"
        );
        environment.write("icefield.star", &text);
        let outcome = environment.run(["check"]);
        assert!(outcome.code == Some(1) && outcome.stderr.contains(expected), "{arguments}: {}", outcome.stderr);
    }
}

mod platforms {
    use super::*;

    /// Computes for five seconds before it listens, and again once the file in its argument exists.
    const BUSY_START: &str = r#"
import os, socket, sys, time
end = time.time() + 5
while time.time() < end: pass
server = socket.create_server((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])))
while not os.path.exists(sys.argv[1]): time.sleep(0.2)
while True: pass
"#;

    #[test]
    fn cpu_counts_as_load_only_after_the_start() {
        require::program("python3");
        let environment = TestEnvironment::new();
        let program = environment.write("busy.py", BUSY_START);
        let load = environment.path("load");
        let text = format!(
            r#"cluster("c")
node("n1", cpu = 5, memory = "4GiB")
telemetry(interval = "1s")
service("web", run = exec(["/usr/bin/python3", {program:?}, {load:?}]), cpu = "100m", ports = {{"http": dynamic()}},
    health = tcp("http"), update = rolling(healthy_for = "5s"), replicas = auto(max = 2))"#
        );
        let cluster = DevCluster::start(&environment, &environment.write("icefield.star", &text), None);
        let status =
            cluster.until("the rollout is done", |status| service(status, "web")["rollout"]["state"] == "done");
        assert_eq!(service(&status, "web")["desired"], 1, "{}", events(&environment));
        fs::write(load, "").unwrap();
        cluster.until("web scales up", |status| service(status, "web")["desired"] == 2);
        cluster.stop();
    }

    #[test]
    fn after_two_days_the_forecast_scales_up_before_the_peak() {
        require::program("python3");
        let environment = TestEnvironment::new();
        let cluster = start(&environment, r#"max = 4, day = "20s""#, "40 if t % 20 >= 14 else 5", 2);
        for days in [1, 2] {
            wait_for("another day", || {
                std::thread::sleep(std::time::Duration::from_millis(500));
                environment.json(["service", "replay", "web", "--json"])["outcomes"][1]["changes"].as_u64()
                    >= Some(2 * days)
            });
        }
        wait_for("a forecast", || {
            std::thread::sleep(std::time::Duration::from_millis(500));
            events(&environment).contains("the load is forecast to need the extra replicas within")
        });
        // Each change of the replica count makes a plan stale, and there is nothing to reserve during a peak.
        wait_for("room for the next rush", || {
            let plan = environment.run(["cluster", "rebalance", "--seconds", "1", "--ahead", "20s", "--yes"]).stdout;
            plan.contains("to reserve: capacity for") && environment.ok(["status"]).contains("reserved: capacity for")
        });
        let replay = environment.ok(["service", "replay", "web", "--days", "3"]);
        assert!(
            ["fixed", "HPA", "VPA", "predictive", "Icefield", "Proposed: replicas = "]
                .iter()
                .all(|text| replay.contains(text)),
            "{replay}"
        );
        cluster.stop();
    }
}
