use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use icefield_lab::require;

use super::{Ingress, StopOnDrop, declare, talk};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, kill, service};

const GATEWAY: &str = r#"gateway("public", on = {"role": "edge"}, http = dynamic(), access_log = False, routes = [
    route("a.test", to = var("to", default = "web")), route("a.test/socket", to = "api")])"#;

/// Sends requests until `stop`, without retries. Reconnects only if a response asks for it, or after ten requests. Returns the number of
/// requests, or the first failure.
fn visit(gateway: &Ingress, stop: &AtomicBool) -> std::io::Result<usize> {
    let mut count = 0;
    while !stop.load(Relaxed) {
        let mut stream = BufReader::new(TcpStream::connect(gateway.at("http"))?);
        for _ in 0..10 {
            stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")?;
            let mut head = String::new();
            while stream.read_line(&mut head)? > 2 {}
            head.make_ascii_lowercase();
            let length = head.split("content-length: ").nth(1).and_then(|rest| rest.lines().next()?.parse().ok());
            let length = match length {
                Some(length) if head.starts_with("http/1.1 200") => length,
                _ => {
                    return Err(std::io::Error::other(format!("request {count} got {head:?}")));
                }
            };
            stream.read_exact(&mut vec![0; length])?;
            count += 1;
            if head.contains("connection: close") {
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(count)
}

#[test]
fn requests_stay_in_their_zone_until_its_replica_fails_and_come_back() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let starlark = r#"backend("both", replicas = 2, spread = [spread("node")])
gateway("public", on = {"role": "edge"}, http = dynamic(), routes = [route("a.test", to = "both")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let gateway = Ingress::of(&cluster, "public");
    let at_the_edge = |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n");
        (0..30).filter(|_| talk(&mut gateway.connect("http"), &request, "\0").ends_with("edge")).count()
    };
    // Without zones, thirty in a row would come once in a billion attempts.
    wait_for("requests that stay", || at_the_edge("/node") == 30);
    wait_for("the ejection", || at_the_edge("/sick-at-the-edge") == 0);
    wait_for("the return", || at_the_edge("/node") == 30);
    cluster.stop();
}

#[test]
fn a_worker_that_keeps_dying_is_reported_as_a_crash_loop() {
    require::programs(&["curl"]);
    let environment = TestEnvironment::new();
    let cluster = DevCluster::start(&environment, &declare(&environment, GATEWAY), None);
    // The supervisor absorbs the first two crashes.
    for restarts in [0, 0, 0, 1, 2] {
        cluster.until("the gateway runs", |status| {
            service(status, "public")["replicas"][0]["restarts"] == restarts && all_healthy(status)
        });
        let gateway = Ingress::of(&cluster, "public");
        wait_for("a worker that serves", || gateway.curl("http://a.test/", &[]).status == 200);
        let worker = gateway.workers()[0];
        kill(&worker.into());
        wait_for("its end", || !gateway.workers().contains(&worker));
    }
    cluster.until("it is reported", |status| status["conditions"].to_string().contains("public is in a crash loop"));
    wait_for("the reason", || environment.ok(["logs", "public"]).contains("the worker keeps exiting"));
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn an_upload_through_gateway_and_mesh_waits_over_a_minute_for_a_busy_replica() {
        require::programs(&["curl"]);
        let environment = TestEnvironment::new();
        let proxies = r#"gateway("public", on = {"role": "edge"}, http = dynamic(), routes = [route("a.test", to = "api", timeout = "5m")])
mesh()"#;
        let cluster = DevCluster::start(&environment, &declare(&environment, proxies), None);
        let gateway = Ingress::of(&cluster, "public");
        wait_for("the service", || gateway.curl("http://a.test/", &[]).status == 200);
        // It must fill the socket buffers of all hops.
        let size: usize = 64 << 20;
        let upload = format!("@{}", environment.write("upload", &"x".repeat(size)).display());
        assert_eq!(gateway.curl("http://a.test/busy", &["-m", "150", "--data-binary", &upload]).seen()["body"], size);
        cluster.stop();
    }

    #[test]
    fn no_request_fails_while_routes_replicas_and_the_proxy_change() {
        require::programs(&["curl", "openssl"]);
        let environment = TestEnvironment::new();
        let file = declare(&environment, GATEWAY);
        let cluster = DevCluster::start(&environment, &file, None);
        let gateway = Ingress::of(&cluster, "public");
        let apply = |variable: &str| environment.ok(["apply", file.to_str().unwrap(), "--yes", "-D", variable]);
        let says = |name: &str| gateway.curl("http://a.test/", &[]).body.contains(&format!(r#""name": "{name}""#));
        wait_for("the services", || says("web") && gateway.curl("http://a.test/socket", &["-I"]).status != 503);
        let mut websocket = gateway.websocket();
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let visitors = [0; 3].map(|_| scope.spawn(|| visit(&gateway, &stop)));
            let stopper = StopOnDrop(&stop);

            kill(&service(&cluster.status(), "web")["replicas"][0]["pid"]);
            cluster.until("it is restarted", |status| {
                service(status, "web")["replicas"][0]["restarts"] == 1 && all_healthy(status)
            });
            assert!(apply("to=api").contains("routes"));
            wait_for("the new route", || says("api"));
            apply("says=next");
            wait_for("the new version", || says("next"));

            let before = gateway.workers();
            gateway.replace_worker();
            wait_for("another worker", || gateway.workers().len() == 2);
            // By now the old one has closed all connections but the WebSocket.
            std::thread::sleep(Duration::from_secs(4));
            assert_eq!(talk(&mut websocket, "still here\n", "\n"), "STILL HERE\n");
            drop(websocket);
            wait_for("the end of the old worker", || !gateway.workers().contains(&before[0]));

            environment.ok(["dev", "kill-node", "inner"]);
            cluster.until("its replicas run elsewhere", |status| {
                let replicas = service(status, "web")["replicas"].as_array().unwrap();
                replicas.iter().all(|replica| replica["node"] == "edge" && replica["state"] == "healthy")
            });
            drop(stopper);
            assert!(visitors.into_iter().all(|visitor| visitor.join().unwrap().unwrap() > 100));
        });

        // The sockets stay open without a worker, so a request waits for the next one.
        let crashed = gateway.workers()[0];
        kill(&crashed.into());
        wait_for("its end", || !gateway.workers().contains(&crashed));
        assert!(says("next"));
        let hung = gateway.workers()[0];
        assert!(Command::new("kill").args(["-STOP", &hung.to_string()]).status().unwrap().success());
        wait_for("the end of a worker that hangs", || !gateway.workers().contains(&hung));
        assert!(says("next"));
        assert_eq!(Ingress::of(&cluster, "public").replica["pid"], gateway.replica["pid"]);
        cluster.stop();
    }
}
