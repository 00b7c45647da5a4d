//! Services that scale to zero, and the isolation of tenants' backends.

use std::time::Duration;

use icefield_lab::require;

use super::{Ingress, declare, talk};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, assert_has, service};

/// `app` uses `store`. `late` is listed before it listens, and `broken=yes` gives `app` a revision that never gets ready.
const SERVICES: &str = r#"
def lazy(name, before = "true", **more):
    service(name, run = exec(["sh", "-c", before + " && exec python3 PROGRAM " + name]), replicas = auto(min = 0, idle = "1s"),
        drain = "1s", update = rolling(healthy_for = "0s"), restart = "never", **more)
lazy("app", "false" if var("broken", default = "") else "true", ports = {"http": dynamic()}, uses = ["store"])
lazy("store", ports = {"http": dynamic()})
lazy("late", "sleep 1 && export PORT_HTTP=$PORT_MAIN", ports = {"main": dynamic()})
gateway("public", on = {"role": "edge"}, http = dynamic(), routes = [route("a.test", to = "app"), route("late.test", to = "late")])
"#;

fn declare_services(environment: &TestEnvironment, more: &str) -> std::path::PathBuf {
    require::programs(&["curl", "python3"]);
    declare(environment, &(SERVICES.replace("PROGRAM", environment.path("backend.py").to_str().unwrap()) + more))
}

fn until_asleep(cluster: &DevCluster, names: &[&str]) {
    cluster.until("the services are asleep", |status| {
        let mut services = names.iter().map(|name| service(status, name));
        services.all(|service| service["replicas"].as_array().is_none_or(Vec::is_empty))
    });
}

#[test]
fn requests_wake_a_service_and_an_open_websocket_keeps_it_awake() {
    let environment = TestEnvironment::new();
    let file = declare_services(&environment, "");
    let cluster = DevCluster::start(&environment, &file, None);
    let gateway = Ingress::of(&cluster, "public");
    until_asleep(&cluster, &["app", "store", "late"]);
    assert_has(&environment.ok(["status"]), &["asleep auto 0-1"]);

    let mut websocket = gateway.websocket();
    assert_eq!(service(&cluster.status(), "store")["healthy"], 1);
    // From here on, only a draining worker knows of the WebSocket.
    gateway.replace_worker();
    std::thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| assert_eq!(gateway.curl("http://late.test/", &["-d", "order"]).seen()["body"], 5));
        }
    });
    until_asleep(&cluster, &["late"]);
    assert_eq!(talk(&mut websocket, "still here\n", "\n"), "STILL HERE\n");
    drop(websocket);
    until_asleep(&cluster, &["app", "store"]);

    let broken = environment.run(["apply", file.to_str().unwrap(), "--yes", "-D", "broken=yes"]);
    assert_ne!(broken.code, Some(0), "a release of a sleeping service is tested: {}", broken.stdout);
    assert_eq!(gateway.curl("http://a.test/", &[]).seen()["name"], "app");
    cluster.stop();
}

#[test]
fn a_hanging_backend_leaves_connections_for_other_tenants() {
    require::programs(&["curl", "python3"]);
    let environment = TestEnvironment::new();
    let starlark = r#"namespace("shop")
backend("stuck", namespace = "shop")
gateway("public", on = {"role": "edge"}, http = dynamic(), connections = 20, trusted_proxies = ["127.0.0.0/8"],
    routes = [route("a.test", to = "api"), route("stuck.test", to = "shop/stuck")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let gateway = Ingress::of(&cluster, "public");
    let status = |url: &str| gateway.curl(url, &[]).status;
    wait_for("the routes", || status("http://a.test/") == 200 && status("http://stuck.test/") == 200);
    let mut hanging = Vec::new();
    for _ in 0..30 {
        let mut stream = gateway.connect("http");
        let head = talk(&mut stream, "GET /events HTTP/1.1\r\nHost: stuck.test\r\n\r\n", "\r\n\r\n");
        if head.starts_with("HTTP/1.1 200") {
            hanging.push(stream);
        }
    }
    assert_eq!(hanging.len(), 10);
    assert_eq!([status("http://stuck.test/"), status("http://a.test/")], [503, 200]);
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn a_connection_that_opens_as_the_service_falls_asleep_stays_open() {
        let environment = TestEnvironment::new();
        let cluster = DevCluster::start(&environment, &declare_services(&environment, ""), None);
        let gateway = Ingress::of(&cluster, "public");
        let is_delisted = || cluster.get("/v1/services/app/endpoints").is_some_and(|list| !list.contains("address"));
        let is_scaled_down = || service(&cluster.status(), "app")["desired"] == 0;
        gateway.curl("http://a.test/", &[]).seen();
        for has_begun in [&is_delisted as &dyn Fn() -> bool, &is_scaled_down] {
            wait_for("it to fall asleep", has_begun);
            let mut websocket = gateway.websocket();
            // Another service wakes and falls asleep in the meantime.
            gateway.curl("http://late.test/", &[]).seen();
            until_asleep(&cluster, &["late"]);
            assert_eq!(talk(&mut websocket, "still here\n", "\n"), "STILL HERE\n");
        }
        cluster.stop();
    }

    #[test]
    fn waking_counts_against_the_timeout_of_the_client_but_not_of_the_route() {
        let environment = TestEnvironment::new();
        let more = r#"lazy("slow", "sleep 6", ports = {"http": dynamic()})
gateway("hasty", on = {"role": "edge"}, http = dynamic(), routes = [route("/*", to = "slow", timeout = "3s")])"#;
        let cluster = DevCluster::start(&environment, &declare_services(&environment, more), None);
        let gateway = Ingress::of(&cluster, "hasty");
        until_asleep(&cluster, &["slow"]);
        assert_eq!(gateway.curl("http://a.test/", &["-H", "X-Request-Timeout-Ms: 100"]).status, 504);
        assert_eq!(gateway.curl("http://a.test/", &["-d", "order"]).seen()["headers"]["x-request-timeout-ms"], "3000");
        assert_eq!(gateway.curl("http://a.test/slow", &[]).status, 504);
        cluster.stop();
    }

    #[test]
    fn no_request_is_lost_while_a_meshed_service_falls_asleep_and_jobs_wake_it() {
        let environment = TestEnvironment::new();
        let more = r#"mesh()
allow("public", to = "app")
allow("public", to = "late")
allow("app", to = "store")
allow("report", to = "store")
job("report", run = exec(["sh", "-c", "grep -q address $ICEFIELD_ENDPOINTS/store.json"]), uses = ["store"], after = ["store"])"#;
        let cluster = DevCluster::start(&environment, &declare_services(&environment, more), None);
        let gateway = Ingress::of(&cluster, "public");
        // The pauses cover the drain, the exit, and the time after it.
        for pause in [0, 500, 900, 1_000, 2_000] {
            cluster.until("it falls asleep", |status| service(status, "app")["desired"] == 0);
            std::thread::sleep(Duration::from_millis(pause));
            assert_eq!(gateway.curl("http://a.test/", &["-d", "order"]).seen()["body"], 5, "after {pause} ms");
        }
        until_asleep(&cluster, &["app", "store"]);
        environment.ok(["job", "run", "report"]);
        cluster.stop();
    }
}
