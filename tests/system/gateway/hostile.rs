use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use icefield_lab::require;

use super::{Ingress, declare, talk};
use crate::common::connections::{connect_from, is_closed};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment};

#[test]
fn clients_that_fill_the_memory_are_evicted_and_the_others_stay() {
    require::programs(&["curl", "openssl"]);
    let environment = TestEnvironment::new();
    let starlark = r#"gateway("public", on = {"role": "edge"}, http = dynamic(), memory = "60MiB", routes = [route("a.test", to = "web")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let gateway = Ingress::of(&cluster, "public");
    wait_for("the service", || gateway.curl("http://a.test/", &[]).status == 200);
    let mut bystander = gateway.websocket();
    // Together, these unfinished heads are 60 MB. They stay until the first is cut off, because the gateway may be slow to read them.
    let flood = r#"import socket, sys, time
host, port = sys.argv[1].split(":")
held = []
for _ in range(1000):
    held.append(socket.create_connection((host, int(port)), 40, ("127.8.8.9", 0)))
    try: held[-1].sendall(b"GET / HTTP/1.1\r\nX: " + b"x" * 60000)
    except OSError: pass
    time.sleep(0.005)
try: held[0].recv(1)
except ConnectionResetError: pass"#;
    assert!(std::process::Command::new("python3").args(["-c", flood, &gateway.at("http")]).status().unwrap().success());
    assert_eq!(talk(&mut bystander, "still here\n", "\n"), "STILL HERE\n");
    wait_for("the warning", || environment.ok(["logs", "public"]).contains("use the most, such as 127.8.8.9"));
    drop(bystander);
    cluster.stop();
}

#[test]
fn idle_connections_make_room_and_busy_ones_stay() {
    require::programs(&["curl", "openssl"]);
    let environment = TestEnvironment::new();
    let starlark = r#"namespace("shop")
backend("other", namespace = "shop")
gateway("public", on = {"role": "edge"}, http = dynamic(), https = dynamic(), tls = "self-signed", allow_http = True, connections = 24,
    routes = [route("a.test", to = "api"), route("b.test", to = "shop/other"), route("7002/tcp", to = "api")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let gateway = Ingress::of(&cluster, "public");
    wait_for("the service", || gateway.curl("http://a.test/", &[]).status == 200);

    // These four are the oldest connections of an address that takes part in each flood.
    let open = |port, text: &str, end| {
        let mut stream = connect_from(1, &gateway.at(port));
        assert!(talk(&mut stream, text, end).ends_with(end), "{text}");
        stream
    };
    let upgrade = "GET /socket HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let websocket = open("http", upgrade, "\r\n\r\n");
    let relayed = open("tcp-7002", upgrade, "\r\n\r\n");
    let post = "POST / HTTP/1.1\r\nHost: a.test\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    let mut upload = open("http", post, "100 Continue\r\n\r\n");
    // The flow control window admits one byte of this response, although the replica has sent all of it.
    let mut download = open("http", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "");
    download
        .write_all(&[frame(4, 0, 0, &[0, 4, 0, 0, 0, 1]), frame(1, 5, 1, b"\x82\x86\x84\x01\x06a.test")].concat())
        .unwrap();
    assert!(talk(&mut download, "", "\0\0\0\x01{").ends_with('{'));

    let mut idle = Vec::new();
    for (port, sent, end) in [
        ("https", "", ""),
        ("http", "GET / HTTP/1.1\r\n", ""),
        ("http", "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n", "0}"),
    ] {
        for host in (1..=5).flat_map(|host| [host; 8]) {
            let mut stream = connect_from(host, &gateway.at(port));
            assert!(talk(&mut stream, sent, end).ends_with(end), "{sent:?} from {host}");
            idle.push(stream);
        }
        assert_eq!(gateway.curl(&format!("{port}://a.test/"), &["-k"]).status, 200, "after {sent:?} to {port}");
    }
    let silent = connect_from(9, &gateway.at("tcp-7002"));
    wait_for("a silent connection to a TCP route to be evicted", || {
        idle.extend([9; 6].map(|host| connect_from(host, &gateway.at("http"))));
        is_closed(&silent)
    });

    for mut stream in [websocket, relayed] {
        assert_eq!(talk(&mut stream, "still here\n", "\n"), "STILL HERE\n");
    }
    assert!(talk(&mut upload, "late", "4}").ends_with(r#""body": 4}"#));
    download.write_all(&frame(8, 0, 1, &[0, 0, 16, 0])).unwrap();
    assert!(talk(&mut download, "", "0}").ends_with(r#""body": 0}"#));
    drop((idle, upload, download));
    cluster.stop();
}

#[test]
fn poisoned_upstream_connections_fail_no_other_request() {
    require::programs(&["curl", "openssl"]);
    let environment = TestEnvironment::new();
    let starlark =
        r#"gateway("public", on = {"role": "edge"}, http = dynamic(), routes = [route("a.test", to = "api")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let gateway = Ingress::of(&cluster, "public");
    wait_for("the service", || gateway.curl("http://a.test/", &[]).status == 200);

    assert_eq!(gateway.curl("http://a.test/late-body", &["--head"]).status, 200);
    assert_eq!(gateway.curl("http://a.test/mine", &[]).seen()["path"], "/mine");
    assert_eq!(gateway.curl("http://a.test/coded", &[]).status, 502);
    let cut = talk(&mut gateway.connect("http"), "GET /bad-chunk HTTP/1.1\r\nHost: a.test\r\n\r\n", "\0");
    assert!(cut.starts_with("HTTP/1.1 200") && cut.ends_with("\r\n1\r\na\r\n"), "{cut}");
    let planted = "GET /unread HTTP/1.1\r\nHost: a.test\r\nContent-Length: 23\r\n\r\nGET /evil HTTP/1.1\r\nx: ";
    assert!(talk(&mut gateway.connect("http"), planted, "\r\n\r\n").starts_with("HTTP/1.1 200"));
    assert_eq!(gateway.curl("http://a.test/mine", &[]).seen()["path"], "/mine");

    // More stale connections than a request has attempts.
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| gateway.curl("http://a.test/once", &[]));
        }
    });
    assert_eq!(gateway.curl("http://a.test/mine", &[]).status, 200);
    cluster.stop();
}

fn smuggling(gateway: &Ingress) {
    let hidden = "GET /admin/x HTTP/1.1\r\nHost: a.test\r\n\r\n";
    let length = hidden.len();
    for (lengths, body) in [
        (format!("Content-Length: 0\r\nContent-Length: {length}\r\n"), hidden.to_owned()),
        ("Content-Length: 4\r\nTransfer-Encoding: chunked\r\n".into(), format!("{length:x}\r\n{hidden}\r\n0\r\n\r\n")),
        (format!("Transfer-Encoding: chunked\r\nContent-Length: {}\r\n", length + 5), format!("0\r\n\r\n{hidden}")),
        ("Transfer-Encoding : chunked\r\n".into(), format!("0\r\n\r\n{hidden}")),
        ("Transfer-Encoding: xchunked\r\n".into(), format!("0\r\n\r\n{hidden}")),
        (format!("X: y\nContent-Length: {length}\n"), hidden.to_owned()),
        (format!("Connection: Content-Length\r\nContent-Length: {length}\r\n"), hidden.to_owned()),
        ("Transfer-Encoding: chunked\r\n".into(), format!("2;\nxx\r\n0\r\n\r\n{hidden}")),
    ] {
        for method in ["GET", "POST"] {
            let last = "GET /last HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n";
            let request = format!("{method} / HTTP/1.1\r\nHost: a.test\r\n{lengths}\r\n{body}{last}");
            let answers = talk(&mut gateway.connect("http"), &request, "\0");
            assert!(answers.starts_with("HTTP/1.1 ") && !answers.contains("/admin"), "{request}\n{answers}");
        }
    }
    // A response to a smuggled request would reach the next client on that connection.
    for _ in 0..10 {
        assert_eq!(gateway.curl("http://a.test/mine", &[]).seen()["path"], "/mine");
    }
}

/// Encodes a short HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags], &stream.to_be_bytes()[..], payload].concat()
}

/// Rapid reset: opens HTTP/2 streams and resets each immediately, until the gateway closes the connection.
fn resets(gateway: &Ingress) {
    let mut connection = gateway.connect("http");
    connection.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..]].concat()).unwrap();
    let mut reader = connection.try_clone().unwrap();
    std::thread::spawn(move || reader.read_to_end(&mut Vec::new()));
    let pair =
        |stream| [frame(1, 5, stream, b"\x82\x86\x84\x01\x06a.test"), frame(3, 0, stream, &[0, 0, 0, 8])].concat();
    let start = std::time::Instant::now();
    for stream in (1..).step_by(2) {
        if connection.write_all(&pair(stream)).is_err() {
            return;
        }
        assert!(start.elapsed().as_secs() < 30, "a flood of resets is served for ever");
    }
}

mod platforms {
    use super::*;

    #[test]
    fn malicious_clients_and_upstreams_do_not_affect_others() {
        require::programs(&["curl", "openssl"]);
        let environment = TestEnvironment::new();
        let starlark = r#"gateway("public", on = {"role": "edge"}, http = dynamic(), connections = 200, routes = [
    route("a.test", to = "web"), route("a.test/admin/*", to = "web", allow = [])])"#;
        let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
        let gateway = Ingress::of(&cluster, "public");
        let is_served = || gateway.curl("http://a.test/", &["--interface", "127.8.8.8"]).status == 200;
        wait_for("the service", is_served);
        let mut slow = connect_from(1, &gateway.at("http"));
        slow.write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\nX-Slow: ").unwrap();

        smuggling(&gateway);
        let flood = format!("GET / HTTP/1.1\r\nHost: a.test\r\n{}\r\n", "A: b\r\n".repeat(5_000));
        assert!(talk(&mut gateway.connect("http"), &flood, "\r\n").starts_with("HTTP/1.1 431"));
        assert_eq!(gateway.curl("http://a.test/garbage", &[]).status, 502);
        // A replica without HTTP/2 is not unreachable, so the request is neither held nor given a fallback page.
        let grpc = ["--http2-prior-knowledge", "-H", "Content-Type: application/grpc", "-d", "a"];
        assert_eq!(gateway.curl("http://a.test/", &grpc).status, 502);
        // An upstream that upgrades to h2c would get requests that bypass routing.
        assert_eq!(
            gateway.curl("http://a.test/socket", &["-H", "Connection: Upgrade", "-H", "Upgrade: h2c"]).status,
            502
        );
        resets(&gateway);
        assert!(is_served());

        let crowd: Vec<TcpStream> = (0..300).map(|_| gateway.connect("http")).collect();
        assert_eq!(gateway.curl("http://a.test/", &[]).status, 200);
        assert!(is_closed(&crowd[0]), "one client has more than a quarter");
        assert!(is_served(), "one client has crowded out the others");
        drop(crowd);

        // Slowloris: the client keeps sending, but never completes its headers.
        let start = std::time::Instant::now();
        while slow.write_all(b"x").is_ok() {
            assert!(start.elapsed().as_secs() < 100, "a slow client is served for ever");
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        cluster.stop();
    }
}
