use std::io::Write as _;
use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use icefield_lab::require;

use super::{Ingress, declare, talk};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, example};

pub(super) const ROUTES: &str = r#"
backend("off", replicas = 0)
gateway("public", on = {"role": "edge"}, http = dynamic(), https = dynamic(), tls = "self-signed", allow_http = True, routes = [
    route("a.test", to = "web", compress = True, request_headers = {"X-Site": "a"}, response_headers = {"Server": "", "X-By": "ice"}),
    route("a.test/api/*", to = "api:http", strip = "/api", max_body = "1KiB", timeout = "2s"),
    route("*.a.test", to = redirect("https://a.test", status = 301)),
    route("split.test", to = {"web": 1, "api": 1, "off": 100}),
    route("off.test", to = "off", fallback = page("<h1>Back soon</h1>")),
    route("off.test/bare", to = "off"),
    route("/robots.txt", to = page("Disallow: /", status = 200)),
    route("rate.test", to = "web", rate_limit = "3/h"),
    route("office.test", to = "web", allow = ["127.0.0.0/8"], deny = ["127.9.9.9"]),
    route("a.test/admin/*", to = "web", auth = basic_auth(secret("staff"))),
    route("a.test/mine/*", to = "web", auth = forward_auth("api", path = "/check", headers = ["X-User"])),
    route("7001/tcp", to = "api"),
    route("7001/udp", to = "api"),
])"#;

#[test]
fn requests_are_routed_to_the_matching_service() {
    require::programs(&["curl", "openssl"]);
    let environment = TestEnvironment::new();
    let cluster = DevCluster::start(&environment, &declare(&environment, ROUTES), None);
    assert_eq!(Ingress::all(&cluster, "public").len(), 1);
    let gateway = Ingress::of(&cluster, "public");
    wait_for("the services", || {
        ["http://a.test/", "http://a.test/api/"].iter().all(|url| gateway.curl(url, &[]).status == 200)
    });
    protocols(&gateway);
    direct_responses(&gateway);
    limits(&environment, &gateway);
    logins(&environment, &gateway);
    streams(&gateway);
    wait_for("the access log", || {
        let log = environment.ok(["logs", "public", "-n", "500"]);
        assert!(!log.contains("token=1"), "{log}");
        log.contains(r#"method=GET host=a.test path="/api/items" protocol=HTTP/2.0 status=200"#)
    });
    cluster.stop();
}

fn protocols(gateway: &Ingress) {
    for (scheme, option, version) in [
        ("http", "--http1.1", "http/1.1"),
        ("http", "--http2-prior-knowledge", "http/2"),
        ("https", "--http1.1", "http/1.1"),
        ("https", "--http2", "http/2"),
    ] {
        let answer = gateway
            .curl(&format!("{scheme}://A.test/x"), &["-k", option, "-H", "X-Forwarded-For: 10.0.0.1", "-d", "abc"]);
        let seen = answer.seen();
        assert!(
            answer.head.starts_with(version) && answer.head.contains("x-by: ice") && !answer.head.contains("server:"),
            "{answer:?}"
        );
        assert_eq!((&seen["name"], &seen["body"], &seen["headers"]["x-site"]), (&"web".into(), &3.into(), &"a".into()));
        assert_eq!(
            (&seen["headers"]["x-forwarded-proto"], &seen["headers"]["x-forwarded-for"]),
            (&scheme.into(), &"127.0.0.1".into())
        );
    }
    let seen = gateway.curl("https://a.test/api/items?token=1", &["-k"]).seen();
    assert_eq!(
        [&seen["name"], &seen["path"], &seen["headers"]["x-forwarded-prefix"]],
        ["api", "/items?token=1", "/api"]
    );
    let compressed = gateway.curl("http://a.test/text", &["--compressed"]);
    assert!(
        compressed.head.contains("content-encoding: gzip") && compressed.body == "ice ".repeat(50_000),
        "{}",
        compressed.head
    );
    assert!(gateway.curl("http://a.test/text", &["-I"]).head.contains("content-length: 200000"));
    let names: std::collections::BTreeSet<String> =
        (0..30).map(|_| gateway.curl("http://split.test/", &[]).seen()["name"].to_string()).collect();
    assert_eq!(names.len(), 2);
}

fn direct_responses(gateway: &Ingress) {
    let moved = gateway.curl("http://www.a.test/x?y", &[]);
    assert!(moved.status == 301 && moved.head.contains("location: https://a.test/x?y"), "{moved:?}");
    let page = gateway.curl("http://off.test/", &[]);
    assert!(page.status == 503 && page.head.contains("text/html") && page.body == "<h1>Back soon</h1>", "{page:?}");
    assert_eq!(gateway.curl("http://off.test/bare", &[]).body, "upstream unreachable\n");
    assert_eq!(gateway.curl("http://other.test/robots.txt", &[]).body, "Disallow: /");
    assert_eq!(gateway.curl("http://other.test/", &[]).status, 404);
    let head = gateway.curl("https://other.test/robots.txt", &["-kI", "--http2", "-w", "%{exitcode}"]);
    assert!(head.head.contains("content-length: 11") && head.body == "0", "{head:?}");
}

fn limits(environment: &TestEnvironment, gateway: &Ingress) {
    let status = |url: &str, options: &[&str]| gateway.curl(url, options).status;
    let large = "x".repeat(1_025);
    assert_eq!(status("http://a.test/api/", &["-d", &large[1..]]), 200);
    assert_eq!(status("http://a.test/api/", &["-d", &large]), 413);
    assert_eq!(status("http://a.test/api/", &["-d", &large, "-H", "Transfer-Encoding: chunked"]), 413);
    // Many clients read only after they have sent everything, which is more than the sockets hold.
    let mut blind = gateway.connect("http");
    let body = "x".repeat(8 << 20);
    let upload = format!("POST /api/ HTTP/1.1\r\nHost: a.test\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    blind.write_all(upload.as_bytes()).unwrap();
    assert!(talk(&mut blind, "", "\r\n").starts_with("HTTP/1.1 413"));
    let file = environment.write("upload", &body);
    assert_eq!(status("https://a.test/api/", &["-k", "--http2", "-T", file.to_str().unwrap()]), 413);
    assert_eq!(status("http://a.test/api/slow", &[]), 504);
    assert_eq!([0; 4].map(|_| status("http://rate.test/", &[])), [200, 200, 200, 429]);
    assert_eq!(status("http://rate.test/", &["--interface", "127.9.9.9"]), 200);
    assert_eq!(status("http://office.test/", &[]), 200);
    assert_eq!(status("http://office.test/", &["--interface", "127.9.9.9", "-H", "X-Forwarded-For: 127.0.0.1"]), 403);
}

fn logins(environment: &TestEnvironment, gateway: &Ingress) {
    let admin = |login: &str| gateway.curl("http://a.test/admin/x", &["-u", login]);
    let users = environment.write("users", "anna:one\nben:two\n");
    environment.ok(["secret", "set", "staff", "--file", users.to_str().unwrap()]);
    wait_for("the new secret", || admin("ben:two").status == 200);
    let seen = admin("anna:one").seen();
    assert!(seen["headers"]["x-forwarded-user"] == "anna" && seen["headers"]["authorization"].is_null(), "{seen}");
    assert!(admin("anna:two").status == 401 && admin(":").head.contains("www-authenticate: basic"));
    for path in ["//admin/x", "/%61dmin/x", "/x/../admin/x", "/admin;x/y", "/x%2f..%2fadmin/"] {
        assert_eq!(gateway.curl(&format!("http://a.test{path}"), &[]).status, 400, "{path}");
    }
    assert!(environment.run(["secret", "remove", "staff"]).stderr.contains("public"));
    environment.ok(["secret", "remove", "staff", "--force"]);
    wait_for("nobody to get in", || admin("ben:two").status == 401);

    let refused = gateway.curl("http://a.test/mine/x", &["-H", "X-User: root"]);
    assert!(refused.status == 302 && refused.head.contains("location: /login?next=/mine/x"), "{refused:?}");
    let seen = gateway
        .curl("http://a.test/mine/x", &["-H", "X-User: root", "-H", "X_User: root", "-b", "session=anna", "-d", "abc"])
        .seen();
    assert!(seen["headers"]["x-user"] == "anna" && seen["headers"]["x_user"].is_null() && seen["body"] == 3, "{seen}");
}

fn streams(gateway: &Ingress) {
    assert_eq!(talk(&mut gateway.websocket(), "hello\n", "\n"), "HELLO\n");
    let events = talk(
        &mut gateway.connect("http"),
        "GET /events HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: gzip\r\n\r\n",
        "first\n\n",
    );
    assert!(events.ends_with("data: first\n\n"), "{events}");
    let plain = talk(&mut gateway.connect("tcp-7001"), "GET /plain HTTP/1.0\r\n\r\n", "0}");
    assert!(plain.contains(r#""name": "api", "path": "/plain", "headers": {}"#), "{plain}");
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut packet = [0; 16];
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    for (sent, expected) in [(b"one", b"ONE"), (b"two", b"TWO")] {
        socket.send_to(sent, gateway.at("udp-7001")).unwrap();
        let (length, sender) = socket.recv_from(&mut packet).unwrap();
        assert_eq!((&packet[..length], sender.to_string()), (&expected[..], gateway.at("udp-7001")));
    }
}

#[test]
fn grpc_calls_keep_their_protocol_and_trailers() {
    require::programs(&["nghttp", "/usr/sbin/nghttpd"]);
    let environment = TestEnvironment::new();
    let starlark = r#"
service("rpc", run = exec(["/usr/sbin/nghttpd", "--no-tls", "--echo-upload", "--trailer=grpc-status: 0", "-a", "$ICEFIELD_ADDRESS", "$PORT_RPC"]),
    ports = {"rpc": dynamic()}, health = tcp("rpc"))
gateway("public", http = dynamic(), https = dynamic(), tls = "self-signed", routes = [route("/*", to = "rpc")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let url = format!("https://{}/shop.Orders/Place", Ingress::of(&cluster, "public").at("https"));
    let message = environment.write("message", &"an order ".repeat(100_000));
    let mut said = String::new();
    wait_for("an answer", || {
        let mut call = Command::new("nghttp");
        call.args(["-nv", "-H", "content-type: application/grpc", "-H", "te: trailers", &url, "-d"]).arg(&message);
        said = String::from_utf8_lossy(&call.output().unwrap().stdout).into_owned();
        said.contains(":status: 200")
    });
    assert!(said.contains("content-length: 900000") && said.contains("grpc-status: 0"), "{said}");
    cluster.stop();
}

#[test]
fn the_shop_is_reached_by_name_over_https() {
    require::programs(&["curl", "openssl"]);
    let environment = TestEnvironment::new();
    let cluster = DevCluster::running_already(&environment);
    let said = environment.ok(["dev", example("shop").to_str().unwrap(), "--detach", "-D", "site=shop.example.com"]);
    assert!(said.contains("--connect-to ::localhost: https://shop.example.com:7781/"), "{said}");
    let gateway = Ingress::of(&cluster, "public");
    wait_for("the shop", || gateway.curl("https://shop.example.com/", &["-k"]).body.contains("The Icefield Shop"));
    let plain = gateway.curl("http://shop.example.com/orders?a", &[]);
    assert!(
        plain.status == 308 && plain.head.contains("location: https://shop.example.com:8443/orders?a"),
        "{plain:?}"
    );
    let plan = environment.run(["plan", example("shop").to_str().unwrap(), "-D", "site=shop.example.com"]);
    assert_eq!(plan.code, Some(0), "{plan:#?}");
    cluster.stop();
}

#[test]
fn check_rejects_invalid_routes() {
    let environment = TestEnvironment::new();
    for (arguments, expected) in [
        (r#"[route("a.test", to = "wbe")]"#, "did you mean \"web\"?"),
        (r#"[route("a.test", to = "web:admin")]"#, "web has no port \"admin\""),
        (r#"[route("a.test", to = "g")]"#, "is a gateway"),
        (r#"[route("https://a.test", to = "web")]"#, "without https://"),
        (r#"[route("a.test/a*", to = "web")]"#, "invalid route path"),
        (r#"[route("a.test/api/*", to = "web", strip = "/ap")]"#, "write strip = \"/api\""),
        (r#"[route("a.test", to = "web"), route("A.test/*", to = "api")]"#, "duplicate route for a.test/*"),
        (r#"[route("53/udp", to = "web", compress = True)]"#, "only supports allow and deny"),
        (r#"[route("a.test", to = "web", allow = ["10.0.0.0/33"])]"#, "expected an IP address"),
        (r#"[route("a.test", to = "web", request_headers = {"A": "b\r\nC: d"})]"#, "header A must be"),
        (r#"[route("a.test", to = "web", auth = basic_auth(secret("icefield-acme")))]"#, "reserved for the servers"),
        (r#"[route("*.a.test", to = "web")], tls = acme("a@a.test")"#, "requires the DNS-01 challenge"),
        (r#"[route("a.test", to = "web", sticky = "always")]"#, "\"cookie\" or \"ip\""),
        (r#"[route("a.test", to = "web")], idle_timeout = "0s""#, "must be from 1s to 24h"),
        (r#"[route("a.test", to = redirect("https://"))]"#, "is not a URL"),
        (r#"[route("a.test", to = "web", deny = ["::ffff:10.0.0.1"])]"#, "use the IPv4 address"),
        ("[]", "neither routes nor a domain"),
    ] {
        let file = declare(&environment, &format!("gateway(\"g\", routes = {arguments})"));
        let outcome = environment.run(["check", file.to_str().unwrap()]);
        assert!(outcome.code == Some(1) && outcome.stderr.contains(expected), "{arguments}: {}", outcome.stderr);
    }
}
