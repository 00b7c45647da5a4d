//! The mesh, between real programs: on one machine as in `icefield dev`, and on hosts with a firewall.

mod hosts;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use icefield_lab::require;
use serde_json::{Value, json};

use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill, request};
use crate::system::gateway::{Ingress, StopOnDrop};

/// Writes a file in which `web` and `other` on the node `n1` can call `api` and `db` on `n2`, and which has `more`.
fn declare(environment: &TestEnvironment, more: &str) {
    let backend = environment.write("backend.py", include_str!("../gateway/backend.py"));
    let caller = environment.write("caller.py", include_str!("caller.py"));
    let text = format!(
        r#"cluster("c")
node("n1", cpu = 4, memory = "4GiB", labels = {{"side": "calls"}})
node("n2", cpu = 4, memory = "4GiB", labels = {{"side": "serves"}}, taints = ["data"])
for name in ["web", "other"]:
    service(name, run = exec(["python3", {caller:?}]), ports = {{"orders": dynamic()}}, health = tcp("orders"), uses = ["api", "db"])
def backend(name, says, **more):
    service(name, run = exec(["python3", {backend:?}, says]), health = tcp("http"), require = {{"side": "serves"}}, tolerate = ["data"], **more)
backend("api", var("says", default = "api"), replicas = 3, ports = {{"http": dynamic()}},
    update = canary(traffic = 5, manual_promotion = True, healthy_for = "0s"))
backend("db", "db", ports = {{"http": 7432}}, volumes = {{"data": volume()}})
{more}
"#
    );
    environment.write("icefield.star", &text);
}

const RULES: &str = r#"
mesh(rules = var("rules", default = "enforce"), exclude = ["web", "other"])
allow("web", to = "api", methods = ["GET", "POST"], paths = [var("path", default = "/v1/*")])
allow("web", to = "db")"#;

/// Sends requests from the caller at `address`; see `caller.py`. Returns the status and the body of each response.
fn calls(address: &str, order: &Value) -> Vec<(u16, String)> {
    serde_json::from_str(&request(&format!("http://{address}/"), "POST", &order.to_string()).1).unwrap()
}

fn status(address: &str, order: Value) -> u16 {
    calls(address, &order)[0].0
}

/// Checks that exactly the calls of [`RULES`] pass.
fn check_rules(web: &str, other: &str) {
    wait_for("the first calls", || {
        status(web, json!({"to": "api", "path": "/v1/a"})) == 200 && status(web, json!({"to": "db"})) == 200
    });
    let of_web =
        [("POST", "/v1/a"), ("HEAD", "/v1/a"), ("GET", "/v2/a"), ("GET", "/v1/../admin"), ("GET", "/v1/%2e%2e/admin")];
    assert_eq!(
        of_web.map(|(method, path)| status(web, json!({"to": "api", "method": method, "path": path}))),
        [200, 403, 403, 403, 403]
    );
    assert_eq!(["api", "db"].map(|to| status(other, json!({"to": to, "path": "/v1/a"}))), [403, 0]);
    let plain = calls(web, &json!({"to": "db", "line": "GET /half-closed HTTP/1.0\r\n\r\n"}));
    assert!(plain[0].1.contains(r#""path": "/half-closed""#), "{plain:?}");
}

#[test]
fn calls_follow_the_rules_and_the_weights_without_root() {
    require::program("python3");
    let environment = TestEnvironment::new();
    declare(&environment, RULES);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    let [web, other] = ["web", "other"].map(|name| Ingress::of(&cluster, name).at("orders"));
    check_rules(&web, &other);
    wait_for("the events", || {
        let events = environment.ok(["events", "--kind", "mesh"]);
        events.contains(r#"allow("other", to = "db")"#)
            && events.contains(r#"refused GET /v2/* from web; to allow the call, add the mesh rule allow("web", to = "api", methods = ["GET"], paths = ["/v2/*"])"#)
    });
    let headers = json!({"X-Forwarded-For": "192.0.2.1", "X-Request-Timeout-Ms": "9000"});
    let seen = &calls(&web, &json!({"to": "api", "path": "/v1/a", "headers": headers}))[0].1;
    assert!(seen.contains("192.0.2.1") && seen.contains("x-request-timeout-ms"), "{seen}");

    // Not even a request with a body is lost to a replica that was dead before it.
    let victim = Ingress::of(&cluster, "api").replica["pid"].clone();
    kill(&victim);
    wait_for("its end", || !std::path::Path::new(&format!("/proc/{victim}")).exists());
    let orders = calls(&web, &json!({"to": "api", "method": "POST", "path": "/v1/a", "times": 30}));
    assert!(orders.iter().all(|(status, text)| *status == 200 && text.contains(r#""body": 14"#)), "{orders:?}");

    environment.ok(["apply", "--yes", "-D", "rules=report"]);
    wait_for("calls that are only reported", || {
        ["api", "db"].iter().all(|to| status(&other, json!({"to": to})) == 200)
    });
    let hasty = json!({"to": "api", "path": "/slow", "headers": {"X-Request-Timeout-Ms": "100"}});
    assert_eq!(status(&other, hasty), 504);

    // Removing a rule closes its WebSockets.
    environment.ok(["apply", "--yes", "-D", "path=/socket"]);
    wait_for("the new rule", || status(&web, json!({"to": "api", "path": "/v1/a"})) == 403);
    std::thread::scope(|scope| {
        let upgrade = "GET /socket HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        let opened = environment.path("opened");
        let order = json!({"to": "api", "line": upgrade, "opened": opened});
        let socket = scope.spawn(|| calls(&web, &{ order }));
        wait_for("the WebSocket", || opened.exists());
        environment.ok(["apply", "--yes", "--no-wait", "-D", "says=canary"]);
        assert!(socket.join().unwrap()[0].1.starts_with("HTTP/1.1 101"));
    });
    let to_canary = || {
        let answers = (0..4).flat_map(|_| calls(&web, &json!({"to": "api", "path": "/v1/a", "times": 100})));
        answers.filter(|(_, text)| text.contains("canary")).count()
    };
    wait_for("the canary", || to_canary() > 0);
    let share = to_canary();
    assert!((4..45).contains(&share), "{share} of 400");

    // Without the mesh, programs get the replicas' own addresses again, and keep running.
    let pids =
        |name| Ingress::all(&cluster, name).into_iter().map(|one| one.replica["pid"].clone()).collect::<Vec<_>>();
    let before: BTreeMap<_, _> = ["web", "db"].map(|name| (name, pids(name))).into();
    for more in ["", RULES] {
        // `icefield dev` applies it.
        declare(&environment, more);
        wait_for("the other way", || {
            (status(&other, json!({"to": "db"})) == 200) == more.is_empty() && status(&web, json!({"to": "db"})) == 200
        });
    }
    assert!(before.iter().all(|(name, before)| pids(name) == *before));
    cluster.stop();
}

#[test]
fn no_new_connection_fails_while_proxies_without_a_firewall_are_replaced() {
    require::program("python3");
    let environment = TestEnvironment::new();
    declare(&environment, RULES);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    let [web, other] = ["web", "other"].map(|name| Ingress::of(&cluster, name).at("orders"));
    check_rules(&web, &other);
    let proxies = Ingress::all(&cluster, "mesh");
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !stop.load(Relaxed) {
                    let answers = calls(&web, &json!({"to": "db", "times": 20}));
                    assert_eq!(answers.iter().find(|(status, _)| *status != 200), None);
                }
            });
        }
        let _stopper = StopOnDrop(&stop);
        for proxy in proxies.iter().cycle().take(20) {
            let before = proxy.workers();
            proxy.replace_worker();
            wait_for("the end of the old worker", || proxy.workers().iter().all(|worker| !before.contains(worker)));
        }
    });
    cluster.stop();
}

#[test]
fn measured_traffic_counts_for_placement() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let caller = environment.path("caller.py");
    let more = format!(
        r#"mesh(locality = True)
telemetry(interval = "1s")
for name in ["loud", "quiet"]:
    service(name, run = exec(["python3", {caller:?}]), ports = {{"orders": dynamic()}}, health = tcp("orders"), uses = ["api"],
        require = {{"side": "serves"}}, tolerate = ["data"])
    allow(name, to = "api")"#
    );
    declare(&environment, &more);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    let [loud, quiet] = ["loud", "quiet"].map(|name| Ingress::of(&cluster, name).at("orders"));
    let counts = |service| environment.ok(["explain", service]).contains("traffic with api");
    wait_for("the first call", || status(&quiet, json!({"to": "api"})) == 200);
    assert!(!counts("loud"));
    wait_for("the traffic to count", || {
        calls(&loud, &json!({"to": "api", "path": "/large", "times": 30}));
        counts("loud")
    });
    assert!(!counts("quiet"));
    cluster.stop();
}

#[test]
fn a_mesh_of_one_namespace_leaves_the_other_services_alone() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let backend = environment.path("backend.py");
    let caller = environment.path("caller.py");
    let bank = format!(
        r#"mesh(namespaces = ["bank"])
namespace("bank")
service("vault", namespace = "bank", run = exec(["python3", {backend:?}, "vault"]), ports = {{"http": dynamic()}}, health = tcp("http"))
service("teller", run = exec(["python3", {caller:?}]), ports = {{"orders": dynamic()}}, health = tcp("orders"), uses = ["api", "bank/vault"])
allow("teller", to = "bank/vault", paths = ["/open"])"#
    );
    declare(&environment, &bank);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    let teller = Ingress::of(&cluster, "teller").at("orders");
    wait_for("a call through the mesh", || status(&teller, json!({"to": "bank.vault", "path": "/open"})) == 200);
    assert_eq!(status(&teller, json!({"to": "bank.vault", "path": "/closed"})), 403);
    // A proxy would strip the hop-by-hop header that `Connection` names.
    let headers = json!({"Connection": "x-direct", "X-Direct": "yes"});
    wait_for("a direct call", || {
        calls(&teller, &json!({"to": "api", "headers": headers}))[0].1.contains(r#""x-direct": "yes""#)
    });
    cluster.stop();
}

#[test]
fn check_rejects_invalid_mesh_config() {
    let environment = TestEnvironment::new();
    for (more, expected) in [
        (r#"allow("web", to = "api", methods = ["GET"])"#, "api is not in the mesh"),
        (r#"mesh(); allow("wbe", to = "api")"#, "did you mean \"web\"?"),
        (r#"mesh(); allow("web", to = "aip")"#, "did you mean \"api\"?"),
        (r#"mesh(); allow("web", to = "api", port = "admin")"#, "api has no port \"admin\""),
        (r#"mesh(); allow("web", to = "api", methods = ["get"])"#, "is not a method"),
        (r#"mesh(); allow("web", to = "api", paths = [])"#, "the list is empty"),
        (r#"mesh(); allow("web", to = "api", paths = ["/v1*"])"#, "invalid rule path"),
        (r#"mesh(); allow("other", to = "web", methods = ["GET"])"#, "only for ports that speak HTTP"),
        (r#"mesh(); allow("db", to = "api")"#, "db does not use api"),
        (r#"mesh(); mesh()"#, "was already called"),
        (r#"mesh(exclude = ["nobody"])"#, "unknown service nobody"),
        (r#"mesh(); service("dns", run = exec(["x"]), ports = {"dns": "53/udp"})"#, "mesh(exclude = [\"dns\"])"),
        (
            r#"mesh(); allow("web", to = "api"); gateway("g", routes = [route("/*", to = "api")])"#,
            "add allow(\"g\", to = \"api\")",
        ),
        (
            r#"mesh(); allow("x", to = "api"); namespace("n"); service("x", run = exec(["x"]), namespace = "n")"#,
            "from other namespaces: \"n/x\"",
        ),
    ] {
        declare(&environment, more);
        let outcome = environment.run(["check"]);
        assert!(outcome.code == Some(1) && outcome.stderr.contains(expected), "{more}: {}", outcome.stderr);
    }
}
