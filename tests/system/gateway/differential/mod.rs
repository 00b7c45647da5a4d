//! Sends the same exchanges directly, through Caddy, through HAProxy, and through the gateway and the mesh. Each difference between
//! Icefield and a direct connection must be in the table of `docs/proxy-behaviour.md`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use icefield_lab::{require, reserve_port};

use super::{HttpResponse, Ingress, talk};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill, output};

/// A process that is killed when this value is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn repository_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

fn fixture(name: &str) -> PathBuf {
    repository_file("tests/system/gateway/differential").join(name)
}

fn header(response: &HttpResponse, name: &str) -> Option<String> {
    response.head.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(": ")?.to_owned()))
}

fn start(environment: &TestEnvironment) -> DevCluster {
    require::programs(&["caddy", "curl", "haproxy", "/usr/lib/python3/dist-packages/grpc/__init__.py"]);
    for name in ["icefield.star", "origin.py", "relay.py"] {
        fs::copy(fixture(name), environment.path(name)).unwrap();
    }
    let cluster = DevCluster::start(environment, &environment.path("icefield.star"), None);
    for name in ["to-plain", "to-meshed", "relay", "hasty"] {
        let proxy = Ingress::of(&cluster, name);
        let mut replicas = BTreeSet::new();
        wait_for("both replicas", || {
            replicas.extend((0..5).filter_map(|_| header(&proxy.curl("http://a.test/", &[]), "replica")));
            replicas.len() == 2
        });
    }
    cluster
}

/// Starts another proxy in front of `origin`. Returns it with its address.
fn start_reference(environment: &TestEnvironment, origin: &Ingress, command: &mut Command) -> (Running, String) {
    let port = reserve_port().unwrap().port().to_string();
    command.env("PORT", &port).env("ORIGIN_HTTP", origin.at("http")).env("ORIGIN_GRPC", origin.at("grpc"));
    let running = Running(command.env("HOME", environment.path("reference")).stdin(Stdio::null()).spawn().unwrap());
    let address = format!("127.0.0.1:{port}");
    wait_for("the reference proxy", || TcpStream::connect(&address).is_ok());
    (running, address)
}

/// Runs a suite of `exchanges.py`. Returns a table row for each exchange whose outcome Icefield changes.
fn differences(environment: &TestEnvironment, cluster: &DevCluster, suite: &str) -> Vec<String> {
    let [origin, gateway, mesh, both] =
        ["plain", "to-plain", "relay", "to-meshed"].map(|name| Ingress::of(cluster, name));
    let (_caddy, caddy) = start_reference(
        environment,
        &origin,
        Command::new("caddy").args(["run", "--config"]).arg(fixture("Caddyfile")),
    );
    let (_haproxy, haproxy) =
        start_reference(environment, &origin, Command::new("haproxy").arg("-f").arg(fixture("haproxy.cfg")));
    let two_ports = |replica: &Ingress| format!("{},{}", replica.at("http"), replica.at("grpc"));
    let paths = [two_ports(&origin), caddy, haproxy, gateway.at("http"), two_ports(&mesh), both.at("http")];
    let json = output(Command::new("/usr/bin/python3").arg(fixture("exchanges.py")).arg(suite).args(paths));

    let results: Vec<(String, String, [String; 6])> = serde_json::from_str(&json).unwrap();
    assert!(!results.is_empty());
    let mut rows = Vec::new();
    for (name, expected, [direct, caddy, haproxy, gateway, mesh, both]) in results {
        assert_eq!(direct, expected, "{name}, without a proxy");
        assert_eq!(both, gateway, "{name}, through the gateway with and without the mesh");
        if gateway != direct || mesh != direct {
            rows.push(format!("| {name} | {caddy} | {haproxy} | {gateway} | {mesh}"));
        }
    }
    rows
}

/// Returns the rows of the documented table, without their reasons.
fn documented_differences() -> Vec<String> {
    let page = fs::read_to_string(repository_file("docs/proxy-behaviour.md")).unwrap();
    let table = page.lines().skip_while(|line| !line.starts_with("| exchange |")).skip(2);
    table.map_while(|row| Some(row.rsplit_once(" | ")?.0.to_owned())).collect()
}

#[test]
fn programs_work_behind_the_gateway_and_in_the_mesh() {
    let environment = TestEnvironment::new();
    let cluster = start(&environment);
    let found = differences(&environment, &cluster, "quick");
    assert!(found == documented_differences(), "the documented differences should be:\n{}", found.join("\n"));
    for name in ["to-plain", "mesh"] {
        wait_for("the rejected requests in the log", || {
            environment.ok(["logs", name, "-n", "5000"]).contains("error=\"invalid content-length")
        });
    }
    timeouts(&environment, &Ingress::of(&cluster, "hasty"));
    cancellations_leave_a_shared_connection_open(Ingress::of(&cluster, "relay").connect("grpc"));
    for service in ["plain", "meshed"] {
        let gateway = Ingress::of(&cluster, &format!("to-{service}"));
        let renewed = gateway.curl("http://a.test/private", &[]);
        assert_eq!(header(&renewed, "set-cookie").unwrap(), "session=renewed");
        assert_eq!(header(&renewed, "cache-control").unwrap(), "private");
        sticky_addresses(&gateway);
        sticky_cookies(&gateway, &Ingress::all(&cluster, service));
    }
    cluster.stop();
}

fn timeouts(environment: &TestEnvironment, gateway: &Ingress) {
    let mut stalled = gateway.connect("http");
    talk(&mut stalled, "GET /large HTTP/1.1\r\nHost: a.test\r\n\r\n", "\r\n\r\n");
    let unfinished = ["GET / HT", "GET / HTTP/1.1\r\nHost: a.test\r\n\r\nGET / HT"].map(|text| {
        let mut stream = gateway.connect("http");
        stream.write_all(text.as_bytes()).unwrap();
        stream
    });
    // Waiting for a replica counts against neither timeout.
    assert_eq!(gateway.curl("http://a.test/", &["-H", "Delay: 2"]).status, 200);
    for mut stream in unfinished {
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    wait_for("the end of the stalled download", || environment.ok(["logs", "hasty"]).contains("truncated=true"));
}

fn cancellations_leave_a_shared_connection_open(mut stream: TcpStream) {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    let frame = |kind: u8, flags: u8, id: u32, payload: &[u8]| {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags][..], &id.to_be_bytes(), payload].concat()
    };
    let mut burst = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    burst.extend(frame(SETTINGS, 0, 0, b""));
    for id in (1..400).step_by(2) {
        burst.extend(frame(HEADERS, 4, id, b"\x83\x86\x84\x01\x01a"));
        burst.extend(frame(RST_STREAM, 0, id, &[0, 0, 0, 8]));
    }
    burst.extend(frame(PING, 0, 0, b"still up"));
    stream.write_all(&burst).unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"still up") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("the mesh should answer the ping");
        received.extend(byte);
    }
}

fn sticky_addresses(gateway: &Ingress) {
    let replica_of = |client: u8| {
        header(&gateway.curl("http://a.test/ip", &["--interface", &format!("127.5.5.{client}")]), "replica").unwrap()
    };
    let first = replica_of(1);
    assert!((0..10).all(|_| replica_of(1) == first));
    assert!((2..100).any(|client| replica_of(client) != first));
}

fn sticky_cookies(gateway: &Ingress, replicas: &[Ingress]) {
    let visit = |cookie: &str| gateway.curl("http://a.test/cookie", &["-b", &format!("other=1; {cookie}")]);
    let assert_stays = |first: &HttpResponse| {
        let cookie = header(first, "set-cookie").unwrap().split(';').next().unwrap().to_owned();
        for response in (0..10).map(|_| visit(&cookie)) {
            assert_eq!(header(&response, "replica"), header(first, "replica"));
            assert!(!response.head.contains("icefield-"), "{response:?}");
        }
        cookie
    };
    let first = visit("");
    assert_eq!(header(&first, "cache-control").unwrap(), "private");
    let cookie = assert_stays(&first);
    let port = header(&first, "replica").unwrap();
    assert!((0..100).any(|_| header(&visit(""), "replica").unwrap() != port));

    // The session moves when its replica dies.
    let pid = &replicas.iter().find(|one| one.at("http").ends_with(&port)).unwrap().replica["pid"];
    kill(pid);
    wait_for("the replica to exit", || !Path::new(&format!("/proc/{pid}")).exists());
    let next = visit(&cookie);
    // Unless the replica has already been restarted.
    if header(&next, "replica").unwrap() != port {
        assert_stays(&next);
    }
}

mod platforms {
    use super::*;

    #[test]
    fn slow_readers_and_long_calls_are_not_cut_off() {
        let environment = TestEnvironment::new();
        let cluster = start(&environment);
        assert_eq!(differences(&environment, &cluster, "slow"), Vec::<String>::new());
        cluster.stop();
    }
}
