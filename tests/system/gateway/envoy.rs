use std::fs::File;
use std::net::UdpSocket;
use std::process::{Child, Command};
use std::time::Duration;

use icefield_lab::require;
use serde_json::{Value, json};

use super::routes::ROUTES;
use super::{Ingress, declare, talk};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment};

/// A process that is killed when this value is dropped.
pub(super) struct Running(pub(super) Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Requests that both proxies must handle identically, each with its curl options.
const REQUESTS: &[(&str, &[&str])] = &[
    (
        "http://a.test/x?y=1",
        &["-H", "X-Forwarded-For: 10.0.0.1", "-H", "X-Forwarded-User: root", "-H", "X-Real-IP: 10.0.0.1"],
    ),
    ("http://A.test/x", &["--http2-prior-knowledge", "-d", "abc"]),
    ("https://a.test/x", &["-k", "--http1.1", "-H", "X-Forwarded-Proto: http"]),
    ("https://a.test/api/items?token=1", &["-k", "--http2"]),
    ("http://a.test/api", &[]),
    ("http://a.test/apis", &[]),
    ("http://a.test/api/slow", &[]),
    ("http://a.test/api/", &["--data-binary", "@/etc/services"]),
    ("http://a.test/text", &["--compressed"]),
    ("http://a.test/text", &["-I"]),
    ("http://a.test/garbage", &[]),
    ("http://www.a.test/x?y", &[]),
    ("http://deep.www.a.test/x", &[]),
    ("http://deep.www.a.test/robots.txt", &[]),
    ("http://other.test/", &[]),
    ("http://off.test/", &[]),
    ("http://off.test/bare", &[]),
    ("http://rate.test/", &[]),
    ("http://rate.test/", &[]),
    ("http://rate.test/", &[]),
    ("http://rate.test/", &[]),
    ("http://rate.test/", &["--interface", "127.9.9.9"]),
    ("http://office.test/", &[]),
    ("http://office.test/", &["--interface", "127.9.9.9", "-H", "X-Forwarded-For: 127.0.0.1"]),
    ("http://a.test/admin/x", &[]),
    ("http://a.test/admin/x", &["-u", "anna:two"]),
    ("http://a.test/admin/x", &["-u", "anna:one"]),
    ("http://a.test//admin/x", &[]),
    ("http://a.test/%61dmin/x", &[]),
    ("http://a.test/x/../admin/x", &[]),
    ("http://a.test/admin;x/y", &[]),
    ("http://a.test/mine/x", &["-H", "X-User: root"]),
    ("http://a.test/mine/x", &["-H", "X-User: root", "-H", "X_User: root", "-b", "session=anna"]),
];

/// Returns what the client and the upstream observe of a request, except the wording of a proxy's own errors.
fn observe(proxy: &Ingress, url: &str, options: &[&str]) -> Value {
    let answer = proxy.curl(url, options);
    let is_refusal = answer.status >= 300 && !answer.body.contains("Back soon");
    let is_compared = |line: &&str| {
        ["location", "x-by", "content-encoding"].iter().any(|name| line.starts_with(name))
            || !is_refusal && ["content-type", "server"].iter().any(|name| line.starts_with(name))
    };
    let mut head: Vec<&str> = answer.head.lines().filter(is_compared).collect();
    head.sort_unstable();
    let mut body = serde_json::from_str(&answer.body).unwrap_or_else(|_| json!((!is_refusal).then_some(&answer.body)));
    // Each proxy manages its connections to replicas in its own way.
    if let Some(Value::Object(received)) = body.get_mut("headers") {
        received.remove("connection");
    }
    json!([answer.status, head, body])
}

fn streams(envoy: &Ingress) {
    assert_eq!(talk(&mut envoy.websocket(), "hello\n", "\n"), "HELLO\n");
    for host in ["a.test:80:80", "a.test..", "u@a.test", "a%2etest", "a.test,b"] {
        let answer = talk(&mut envoy.connect("http"), &format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"), "\r\n");
        assert!(answer.starts_with("HTTP/1.1 400"), "{host}: {answer}");
    }
    let events = talk(&mut envoy.connect("http"), "GET /events HTTP/1.1\r\nHost: a.test\r\n\r\n", "first\n\n");
    assert!(events.ends_with("data: first\n\n"), "{events}");
    assert!(talk(&mut envoy.connect("tcp-7001"), "GET /plain HTTP/1.0\r\n\r\n", "0}").contains("/plain"));
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut packet = [0; 3];
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    socket.send_to(b"one", envoy.at("udp-7001")).and_then(|_| socket.recv(&mut packet)).unwrap();
    assert_eq!(&packet, b"ONE");
}

mod platforms {
    use super::*;

    #[test]
    fn envoy_matches_the_builtin_proxy_and_receives_updates() {
        require::programs(&["envoy", "curl"]);
        let environment = TestEnvironment::new();
        let routes = ROUTES.replace("http = dynamic(), https = dynamic()", "http = 7080, https = 7443");
        let changing = r#"route(var("host", default = "rate.test"), to = var("to", default = "web")"#;
        let routes = routes.replace(r#"route("rate.test", to = "web""#, changing);
        let file = declare(&environment, &routes);
        let cluster = DevCluster::start(&environment, &file, None);
        let users = environment.write("users", "anna:one\n");
        environment.ok(["secret", "set", "staff", "--file", users.to_str().unwrap()]);
        environment.write("secrets/staff", "anna:{SHA}/gW83NxJKAEngaXxoqd8u1OY4QY=\n");
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -newkey rsa:2048 -nodes -subj /CN=a.test -keyout - -out -".split(' '));
        environment.write("secrets/certificate", &String::from_utf8(openssl.output().unwrap().stdout).unwrap());
        let envoy = |arguments: &[&str]| {
            let mut envoy = Command::new("envoy");
            envoy
                .args(["--concurrency", "1", "--disable-hot-restart", "-l", "warn"])
                .args(arguments)
                .current_dir(environment.path(""));
            envoy
        };

        let compiled = environment.run(["compile", "--target", "envoy", "--out", "envoy"]);
        assert!(compiled.code == Some(0) && compiled.stderr.contains("secrets/staff"), "{compiled:#?}");
        let checked = envoy(&["--mode", "validate", "-c", "envoy/public.json"]).output().unwrap();
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));

        // Both have the same ports, at the addresses of two nodes.
        let own = Ingress::of(&cluster, "public");
        let inner = cluster.status()["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "inner").unwrap()
            ["address"]
            .clone();
        let other = Ingress { address: inner.as_str().unwrap().into(), replica: own.replica.clone() };
        let xds =
            ["cluster", "xds", "public", "--address", &other.address, "--listen", &format!("{}:7800", other.address)];
        environment.write("bootstrap.json", &environment.ok([&xds[..], &["--bootstrap"]].concat()));
        let server = Running(environment.command().args(xds).spawn().unwrap());
        let mut envoy =
            envoy(&["--reject-unknown-dynamic-fields", "--file-flush-interval-msec", "100", "-c", "bootstrap.json"]);
        let _envoy = Running(envoy.stdout(File::create(environment.path("access.log")).unwrap()).spawn().unwrap());
        for proxy in [&own, &other] {
            wait_for("the routes", || proxy.curl("http://a.test/admin/", &["-u", "anna:one"]).status == 200);
            wait_for("the services", || proxy.curl("https://a.test/api/", &["-k"]).status == 200);
        }
        let compare = |(url, options): &(&str, &[&str])| {
            let [own, other] = [&own, &other].map(|proxy| observe(proxy, url, options));
            (own != other).then(|| {
                format!(
                    "{url} {options:?}\n  icefield {:.700}\n  envoy    {:.700}\n",
                    own.to_string(),
                    other.to_string()
                )
            })
        };
        let differences: String = REQUESTS.iter().filter_map(compare).collect();
        assert!(differences.is_empty(), "{differences}");
        assert!((0..20).all(|_| other.curl("http://split.test/", &[]).status == 200));
        streams(&other);

        // A new route to a new port, and all replicas of a service at other ports.
        environment.ok(["apply", "--yes", "-D", "says=next", "-D", "host=new.test", "-D", "to=web:http"]);
        wait_for("the new route", || other.curl("http://new.test/", &[]).body.contains("next"));
        wait_for("the access log", || {
            std::fs::read_to_string(environment.path("access.log")).unwrap().contains(r#"path="/x" "#)
        });
        drop(server);
        cluster.stop();
    }
}
