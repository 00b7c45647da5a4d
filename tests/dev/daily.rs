//! The loop of editing and trying, and the first failures of a new user.

use std::fs;
use std::process::Child;

use icefield_lab::cluster::wait_for;
use icefield_lab::require;

use crate::common::{DevCluster, TestEnvironment, all_healthy, assert_has, get};

const PAGE: &str = r#"
import http.server, os

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"v1")

http.server.HTTPServer((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Page).serve_forever()
"#;

const NODES: &str = r#"
cluster("demo")
[node(name, cpu = 2, memory = "2GiB") for name in ["a", "b"]]
"#;

/// Starts `icefield dev` in the foreground, with its output in the file `log`.
fn start(environment: &TestEnvironment) -> (Child, DevCluster) {
    let log = fs::File::create(environment.path("log")).unwrap();
    let mut command = environment.command();
    command.args(["dev", "app", "--servers=1"]).stdout(log.try_clone().unwrap()).stderr(log);
    (command.spawn().unwrap(), DevCluster::running_already(environment))
}

/// Waits until the output of `icefield dev` has `text`, and returns the output.
fn printed(environment: &TestEnvironment, text: &str) -> String {
    let read = || fs::read_to_string(environment.path("log")).unwrap();
    wait_for(text, || read().contains(text));
    read()
}

fn url_of(service: &str, output: &str) -> String {
    let prefix = format!("{service}: http");
    let line =
        output.lines().map(str::trim).find(|line| line.starts_with(&prefix)).unwrap_or_else(|| panic!("{output}"));
    line.split_once(' ').unwrap().1.to_owned()
}

#[test]
fn saved_code_is_served_at_the_same_url_and_a_crash_shows_its_log() {
    require::program("python3");
    let environment = TestEnvironment::without_waits();
    let services = r#"
def web(name, **more):
    run = exec(["python3", name + ".py"], **more)
    service(name, run = run, replicas = 2, ports = {"http": dynamic()}, health = http("/", port = "http"))
web("shipped", package = directory("src"))
web("local")
"#;
    environment.write("app/icefield.star", &format!("{NODES}{services}"));
    let scripts = ["app/src/shipped.py", "app/local.py"];
    scripts.iter().for_each(|script| drop(environment.write(script, PAGE)));
    let (mut child, cluster) = start(&environment);
    let output = printed(&environment, "rollout complete");
    assert_has(&output, &["local uses local.py, which is in the project but is not shipped"]);
    assert!(!output.contains("shipped uses"), "{output}");
    assert_has(&environment.run(["plan", "app"]).stderr, &["local uses local.py"]);

    let urls = ["shipped", "local"].map(|service| url_of(service, &output));
    assert_has(&environment.ok(["describe", "local"]), &[&urls[1]]);
    for (url, script) in urls.iter().zip(scripts) {
        assert_eq!(get(url).as_deref(), Some("v1"));
        environment.write(script, &PAGE.replace("v1", "v2"));
        wait_for("the new page", || get(url).as_deref() == Some("v2"));
    }
    printed(&environment, "local is restarted");
    cluster.until("all is healthy", all_healthy);
    environment.ok(["dev", "kill-node", "a"]);
    wait_for("a page after the failover", || get(&urls[0]).is_some());

    environment.write(scripts[0], "import os\nos.environ['DATABASE_URL']\n");
    printed(&environment, "> KeyError: 'DATABASE_URL'");
    assert_eq!(environment.run(["dev", "--stop"]).code, Some(0));
    child.wait().unwrap();
}

#[test]
fn each_failed_restart_of_a_saved_script_is_reported() {
    let environment = TestEnvironment::without_waits();
    environment.write("app/icefield.star", &format!(r#"{NODES}service("local", run = exec(["sh", "run.sh"]))"#));
    environment.write("app/run.sh", "exec sleep 999");
    let (mut child, _cluster) = start(&environment);
    printed(&environment, "rollout complete");
    // A script that is not shipped keeps its revision, however often it is saved.
    for (earlier, word) in ["first", "second"].into_iter().enumerate() {
        environment.write("app/run.sh", &format!("echo {word} fault; exit 1"));
        let failures = || printed(&environment, &format!("> {word} fault")).matches("✗ local: ").count();
        wait_for("the end of the restart", || failures() > earlier);
    }
    // The old replica goes on running, which must not pass for a restart.
    let restarted = environment.run(["restart", "local"]);
    assert_eq!(restarted.code, Some(3), "{restarted:#?}");
    assert_eq!(environment.run(["dev", "--stop"]).code, Some(0));
    child.wait().unwrap();
}

#[test]
fn memory_over_the_limit_is_reported_even_if_nothing_enforces_it() {
    require::program("python3");
    let environment = TestEnvironment::without_waits();
    let service = r#"service("big", memory = "32MiB",
    run = exec(["python3", "-c", "import time; cache = b'x' * (100 << 20); time.sleep(999)"]))"#;
    environment.write("app/icefield.star", &format!("{NODES}{service}"));
    let (mut child, _cluster) = start(&environment);
    // As root, the kernel enforces the limit.
    wait_for("a note", || {
        let output = printed(&environment, "dashboard");
        output.contains("over its limit of 32MiB") || output.contains("out of memory")
    });
    assert_eq!(environment.run(["dev", "--stop"]).code, Some(0));
    child.wait().unwrap();
}

#[test]
fn another_gateway_takes_over_localhost() {
    require::program("python3");
    let environment = TestEnvironment::without_waits();
    let port = 18_480;
    let services = format!(
        r#"
service("web", run = exec(["python3", "web.py"], package = directory(".")), replicas = 2, spread = [spread("node")],
    ports = {{"http": dynamic()}}, health = http("/", port = "http"))
gateway("public", http = {port}, routes = [route("localhost", to = "web")])
"#
    );
    environment.write("app/web.py", PAGE);
    let file = environment.write("app/icefield.star", &format!("{NODES}{services}"));
    let cluster = DevCluster::start(&environment, &file, None);
    for node in ["a", "b"] {
        environment.ok(["dev", "kill-node", node]);
        wait_for("the other gateway", || get(&format!("http://localhost:{port}/")).is_some());
        environment.ok(["dev", "start-node", node]);
        cluster.until("all is healthy", |status| {
            all_healthy(status) && status["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "ready")
        });
    }
    cluster.stop();
}

#[test]
fn the_commands_of_other_tools_work() {
    let environment = TestEnvironment::without_waits();
    let workloads = r#"
service("web", run = exec(["sh", "-c", "echo serving $V; exec sleep 999"]), env = {"V": var("v", default = "one")},
    volumes = {"data": volume()})
job("report", run = exec(["echo", "all is well"]))
"#;
    let file = environment.write("icefield.star", &format!("{NODES}{workloads}"));
    let cluster = DevCluster::start(&environment, &file, None);
    let ok = |line: &str| environment.ok(line.split(' '));
    assert_has(&ok("describe web"), &["V=one", "web/0", "healthy", "LAST BACKUP", "LAST EVENTS", "web/0> serving one"]);
    assert_has(&ok("describe report"), &["succeeded", "> all is well"]);
    assert_has(&ok("describe volume web/0"), &["data", "used"]);
    assert_has(&(ok("describe a") + &ok("describe node b")), &["ready", "web/0"]);
    assert_has(&environment.run(["describe", "wbe"]).stderr, &["did you mean `icefield describe web`?"]);

    assert_has(&ok("scale web 2"), &["2"]);
    assert_has(&ok("get services"), &["2/2"]);
    ok("apply -f icefield.star -y -D v=two");
    assert_eq!(ok("exec web printenv -0 V"), "two\0");
    ok("rollback web");
    ok("restart web");
    assert_eq!(ok("exec web -- printenv V"), "one\n");
    let script = fs::File::open(environment.write("script", "echo $((6 * 7))")).unwrap();
    assert_eq!(environment.command().args(["exec", "web"]).stdin(script).output().unwrap().stdout, b"42\n");
    let refused = environment.run(["secret", "set", "KEY=hunter2"]).stderr;
    assert!(refused.contains("`icefield secret set KEY`") && !refused.contains("hunter2"), "{refused}");

    for (typed, expected) in
        [("logs w", "web"), ("restart w", "web"), ("node drain b", "b"), ("describe rep", "report")]
    {
        let mut shell = environment.command();
        shell.env("ICEFIELD_COMPLETE", "fish").args(["--", "icefield"]).args(typed.split(' '));
        assert_eq!(crate::common::output(&mut shell).trim(), expected);
    }
    cluster.stop();
}

#[test]
fn the_first_failures_are_explained() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let services = r#"
fault = var("fault", default = "none")
# Far beyond the timeout of the test, so that only an early failure passes.
slow = rolling(deadline = "1h")
if fault == "space":
    service("x", run = exec(["python3 app.py"]))
if fault == "program":
    service("x", run = exec(["pyhton3"]), update = slow)
if fault == "crash":
    service("x", run = exec(["python3", "-c", "import os; os.environ['DATABASE_URL']"]), update = slow)
if fault == "port":
    service("x", run = exec(["python3", "-m", "http.server", "--bind", "127.0.0.1", "0"]), update = slow,
        ports = {"http": dynamic()}, health = http("/", port = "http"))
"#;
    let file = environment.write("icefield.star", &format!("{NODES}{services}"));
    let cluster = DevCluster::start(&environment, &file, None);
    let apply = |fault: &str| environment.run(["apply", "--yes", "--timeout=2m", "-D", &format!("fault={fault}")]);
    assert_has(&apply("space").stderr, &["has a space", r#"write ["python3", "app.py"]"#]);

    let missing = apply("program");
    assert_eq!(missing.code, Some(3), "{missing:#?}");
    assert_has(&missing.stderr, &["x/0 cannot start on", "pyhton3: executable not found"]);

    let crashed = apply("crash");
    assert_eq!(crashed.code, Some(3), "{crashed:#?}");
    assert_has(&crashed.stdout, &["> KeyError: 'DATABASE_URL'"]);
    assert_has(&crashed.stderr, &["`icefield logs x`"]);
    assert_has(&environment.ok(["logs", "x"]), &["KeyError"]);

    environment.ok(["apply", "--yes", "--no-wait", "-D", "fault=port"]);
    cluster.until("the port is named", |status| {
        let text = status["services"].to_string();
        text.contains("it listens on 127.0.0.1:") && text.contains("not on $ICEFIELD_ADDRESS:$PORT_HTTP")
    });
    cluster.stop();
}
