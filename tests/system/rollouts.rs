//! Rollouts of real processes under continuous client traffic.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use icefield_lab::require;
use icefield_lab::resolver::{self, ResolvedService};
use serde_json::Value;

use crate::common::secure::wait_for;
use crate::common::{DevCluster, Outcome, TestEnvironment, all_healthy, get, kill};

/// A web server that responds with its version. Of the bad versions, one exits immediately, one hangs, and one fails after three seconds.
const APP: &str = r#"
import os, socketserver, sys, time
from http.server import BaseHTTPRequestHandler
version, started = sys.argv[1], time.monotonic()
if version == "exits":
    sys.exit(7)
class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.0"
    def do_GET(self):
        if version == "hangs":
            time.sleep(3600)
        bad = version == "spoils" and time.monotonic() - started > 3
        self.send_response(500 if bad else 200)
        self.end_headers()
        self.wfile.write(version.encode())
    def log_message(self, *arguments):
        pass
# HTTPServer looks up its own name before it listens, which takes as long as the resolver does.
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128
Server((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Handler).serve_forever()
"#;

const SPEC: &str = r#"
cluster("test")
for name in ["a", "b", "c"]:
    node(name, cpu = 4, memory = "4GiB", labels = {"zone": name})
service("web",
    run = exec(["/usr/bin/python3", "app.py", "VERSION"]),
    replicas = 4,
    cpu = "50m", memory = "64MiB",
    ports = {"http": dynamic()},
    health = http("/", port = "http", interval = "200ms", timeout = "3s", threshold = 3, grace = "30s"),
    spread = [spread("zone")],
    update = UPDATE)
"#;

const SURGING: &str = r#"rolling(max_unavailable = 0, max_surge = 1, healthy_for = "500ms", deadline = "15s")"#;
const CANARY: &str = r#"canary(count = 1, manual_promotion = True, healthy_for = "500ms", deadline = "15s")"#;
const BLUE_GREEN: &str = r#"blue_green(scale_down_delay = "1s", healthy_for = "500ms", deadline = "15s")"#;

/// Writes the same config with fifty replicas on ten nodes, and with longer timeouts for small machines.
fn large(environment: &TestEnvironment, version: &str, update: &str) -> PathBuf {
    let text = SPEC.replace("VERSION", version).replace("UPDATE", update).replace("15s", "3m").replace("30s", "120s");
    let text = text.replace("for name in [\"a\", \"b\", \"c\"]", "for name in [\"n%d\" % at for at in range(10)]");
    environment.write("app.py", APP);
    // While ten programs start on two cores, a node may learn of a change later than the default drain allows for.
    environment.write(&format!("{version}.star"), &text.replace("replicas = 4", "replicas = 50, drain = \"6s\""))
}

/// Writes a file that declares the service with this version and update strategy.
fn file(environment: &TestEnvironment, name: &str, version: &str, update: &str) -> PathBuf {
    // Only bad versions are to miss their deadline. Good ones start slowly while other tests start their clusters.
    let update = if version.starts_with('v') { update.replace("15s", "3m") } else { update.to_owned() };
    let text = SPEC.replace("VERSION", version).replace("UPDATE", &update);
    environment.write("app.py", APP);
    environment.write(name, &text)
}

fn start(environment: &TestEnvironment, update: &str) -> DevCluster {
    DevCluster::start(environment, &file(environment, "watched.star", "v1", update), None)
}

fn apply(environment: &TestEnvironment, version: &str, update: &str) -> Outcome {
    // This must not be the file that `icefield dev` watches, because that would apply it a second time.
    let file = file(environment, &format!("{version}.star"), version, update);
    environment.run(["apply".as_ref(), file.as_os_str(), "--yes".as_ref(), "--timeout".as_ref(), "3m".as_ref()])
}

/// The DNS caching behaviour of a client.
#[derive(Debug, Clone, Copy)]
enum DnsUse {
    /// Resolves before each request.
    Uncached,
    /// Caches each answer for its TTL.
    Cached,
}

/// Two clients that call the service every few milliseconds, at the addresses that their node's DNS returns. One asks
/// before each call, the other caches answers for their TTL.
struct Caller {
    ends: Arc<AtomicBool>,
    calls: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Caller {
    fn start(cluster: &DevCluster) -> Self {
        let dns: SocketAddr = cluster.running()["nodes"][0]["dns"].as_str().unwrap().parse().unwrap();
        let ends = Arc::new(AtomicBool::new(false));
        let calls = Arc::new(AtomicU64::new(0));
        let start = |dns_use| {
            let over = Arc::clone(&ends);
            let counted = Arc::clone(&calls);
            std::thread::spawn(move || call(dns, dns_use, &over, &counted))
        };
        let threads = [DnsUse::Uncached, DnsUse::Cached].map(start).into();
        Self { ends, calls, threads }
    }

    /// Stops the clients, and checks that no call has failed.
    fn end(self) {
        self.ends.store(true, Ordering::Relaxed);
        let failures: Vec<String> = self.threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        let calls = self.calls.load(Ordering::Relaxed);
        assert!(calls > 100, "only {calls} calls");
        assert!(
            failures.is_empty(),
            "{} of {calls} calls failed: {:#?}",
            failures.len(),
            &failures[..failures.len().min(5)]
        );
    }
}

/// Calls the service until `over` is true. Returns the failed calls.
fn call(dns: SocketAddr, dns_use: DnsUse, over: &AtomicBool, calls: &AtomicU64) -> Vec<String> {
    let mut failures = Vec::new();
    let mut known = None::<ResolvedService>;
    for at in 0_usize.. {
        if over.load(Ordering::Relaxed) {
            break;
        }
        std::thread::sleep(Duration::from_millis(5));
        if matches!(dns_use, DnsUse::Uncached) {
            known = None;
        }
        let found = known.take().filter(|found| Instant::now() < found.until);
        // Retry if the query gets no response.
        let Some(found) = found.or_else(|| resolver::resolve(dns, "http", "web.test.icefield")) else { continue };
        let replica = found.replicas[at % found.replicas.len()];
        calls.fetch_add(1, Ordering::Relaxed);
        if get(&format!("http://{replica}/")).is_none() {
            failures.push(format!("{dns_use:?}: call {at} to {replica}"));
        }
        known = Some(found);
    }
    failures
}

fn endpoints(cluster: &DevCluster) -> Option<Vec<String>> {
    let body = cluster.get("/v1/services/web/endpoints")?;
    let answer: Value = serde_json::from_str(&body).ok()?;
    let url = |one: &Value| Some(format!("http://{}:{}/", one["address"].as_str()?, one["ports"]["http"]));
    answer["endpoints"].as_array()?.iter().map(url).collect()
}

/// Returns the distinct responses of all replicas in service discovery.
fn answers(cluster: &DevCluster) -> Vec<String> {
    let mut answers: Vec<String> = endpoints(cluster).unwrap().iter().filter_map(|url| get(url)).collect();
    answers.sort();
    answers.dedup();
    answers
}

fn rollout(status: &Value) -> &Value {
    &status["services"][0]["rollout"]
}

#[test]
fn no_request_fails_during_a_surge_or_blue_green_rollout() {
    require::program("python3");
    for update in [SURGING, BLUE_GREEN] {
        let environment = TestEnvironment::new();
        let cluster = start(&environment, update);
        let caller = Caller::start(&cluster);
        let outcome = apply(&environment, "v2", update);
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        assert_eq!(answers(&cluster), ["v2"]);
        environment.ok(["rollout", "status"]);
        let undone = environment.ok(["rollout", "undo", "web"]);
        assert!(undone.contains("web is rolled back"), "{undone}");
        cluster.until("it is back", |status| rollout(status)["state"] == "rolled-back" && all_healthy(status));
        assert_eq!(answers(&cluster), ["v1"]);
        caller.end();
        let history = environment.json(["rollout", "history", "web", "--json"]);
        let states: Vec<&Value> = history["rollouts"].as_array().unwrap().iter().map(|one| &one["state"]).collect();
        assert_eq!(states, ["rolled-back", "done"]);
        assert_eq!(environment.run(["rollout", "status"]).code, Some(3));
        let again = environment.run(["rollout", "undo", "web"]);
        assert_eq!(again.code, Some(1), "{again:#?}");
        let nowhere = environment.run(["rollout", "undo", "web", "--to", "0123"]);
        assert!(nowhere.code == Some(1) && nowhere.stderr.contains("web has no earlier revision"), "{nowhere:#?}");
        cluster.stop();
    }
}

#[test]
fn a_canary_waits_for_manual_promotion() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let cluster = start(&environment, CANARY);
    let caller = Caller::start(&cluster);
    let outcome = apply(&environment, "v2", CANARY);
    assert_eq!(outcome.code, Some(4), "{outcome:#?}");
    assert!(outcome.stderr.contains("`icefield rollout promote web`"), "{outcome:#?}");
    assert_eq!(answers(&cluster), ["v1", "v2"]);
    let shown = environment.ok(["rollout", "status", "web"]);
    assert!(shown.contains("held") && shown.contains("1/4"), "{shown}");
    environment.ok(["rollout", "promote", "web"]);
    let paused = environment.json(["rollout", "pause", "web", "--json"]);
    assert_eq!(paused["rollout"]["paused"], true);
    environment.ok(["rollout", "resume", "web"]);
    cluster.until("the rest has followed", |status| rollout(status)["state"] == "done" && all_healthy(status));
    assert_eq!(answers(&cluster), ["v2"]);
    caller.end();
    let wrong = environment.run(["rollout", "promote", "wep"]);
    assert!(wrong.stderr.contains("did you mean web?"), "{wrong:#?}");
    cluster.stop();
}

#[test]
fn a_bad_version_rolls_back_automatically() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let cluster = start(&environment, SURGING);
    let caller = Caller::start(&cluster);
    for (bad, update) in [("exits", SURGING), ("hangs", SURGING), ("exits", BLUE_GREEN)] {
        let outcome = apply(&environment, bad, update);
        assert_eq!(outcome.code, Some(3), "{bad}: {outcome:#?}");
        assert!(outcome.stderr.contains("rolled back, because web/"), "{outcome:#?}");
        assert_eq!(answers(&cluster), ["v1"]);
        assert_eq!(apply(&environment, "v1", update).code, Some(0));
    }
    caller.end();
    // This version serves well at first and is called then, so some calls may fail. The clients have stopped for that
    // reason.
    let held = SURGING.replace("healthy_for = \"500ms\"", "healthy_for = \"10s\"");
    let outcome = apply(&environment, "spoils", &held);
    assert_eq!(outcome.code, Some(3), "{outcome:#?}");
    // The additional replica is removed a moment after the rollout has ended.
    wait_for("only the old version to answer", || answers(&cluster) == ["v1"]);
    cluster.stop();
}

#[test]
fn a_rollout_continues_after_the_client_detaches() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let cluster = start(&environment, SURGING);
    let file = file(&environment, "v2.star", "v2", SURGING);
    let mut command = environment.command();
    let child =
        command.arg("apply").arg(&file).arg("--yes").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.until("it is on its way", |status| rollout(status)["state"] == "progressing");
    assert!(Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap().success());
    let output = child.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(130), "{printed}");
    assert!(printed.contains("`icefield rollout status`"), "{printed}");
    cluster.until("it is done", |status| rollout(status)["state"] == "done" && all_healthy(status));
    assert_eq!(answers(&cluster), ["v2"]);
    cluster.stop();
}

/// Scenarios that take minutes.
mod platforms {
    use super::*;

    #[test]
    fn fifty_replicas_are_replaced_and_no_call_fails_though_an_agent_is_killed() {
        require::program("python3");
        let few = SURGING.replace("max_surge = 1", "max_surge = 10");
        for update in [&few, BLUE_GREEN] {
            let environment = TestEnvironment::new();
            let first = large(&environment, "v1", update);
            // Fifty programs need a long time to start on two busy cores.
            let start = ["dev".as_ref(), first.as_os_str(), "--detach".as_ref(), "--timeout=3m".as_ref()];
            environment.ok(start);
            let cluster = DevCluster::running_already(&environment);
            let caller = Caller::start(&cluster);
            let file = large(&environment, "v2", update);
            let mut command = environment.command();
            let mut apply = command.arg("apply").arg(&file).arg("--yes").stdout(Stdio::null()).spawn().unwrap();
            cluster
                .until("it is on its way", |status| status["services"][0]["replicas"].as_array().unwrap().len() > 50);
            let agent = cluster.running()["nodes"][3]["pid"].clone();
            kill(&agent);
            assert_eq!(apply.wait().unwrap().code(), Some(0));
            assert_eq!(answers(&cluster), ["v2"]);
            caller.end();
            cluster.stop();
        }
    }

    #[test]
    fn undo_rolls_back_to_the_requested_revision() {
        require::program("python3");
        let environment = TestEnvironment::new();
        let cluster = start(&environment, SURGING);
        let first = cluster.status()["services"][0]["revision"].as_str().unwrap().to_owned();
        for version in ["v2", "v3"] {
            assert_eq!(apply(&environment, version, SURGING).code, Some(0));
        }
        assert_eq!(answers(&cluster), ["v3"]);
        let history = environment.json(["rollout", "history", "web", "--json"]);
        assert_eq!(history["kept"].as_array().unwrap().len(), 2, "{history}");
        let undone = environment.ok(["rollout", "undo", "web", "--to", &first[..10]]);
        assert!(undone.contains("web is rolled back"), "{undone}");
        cluster.until("it is back", |status| rollout(status)["state"] == "rolled-back" && all_healthy(status));
        assert_eq!(answers(&cluster), ["v1"]);
        cluster.stop();
    }
}
